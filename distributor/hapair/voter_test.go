package hapair

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// testVoter is the voter of a single node, with a clock that the test advances.
type testVoter struct {
	*Voter

	t        *testing.T
	store    store
	now      time.Time
	deleting bool
}

func newTestVoter(t *testing.T, s store) *testVoter {
	v := &testVoter{t: t, store: s, now: time.Unix(1_800_000_000, 0)}
	v.restart()
	return v
}

func newDirStore(t *testing.T) dirStore {
	return dirStore{t.TempDir(), slog.New(slog.DiscardHandler)}
}

func (v *testVoter) restart() {
	host := ringHost{deleting: func(string) bool { return v.deleting }}
	v.Voter = newVoter(host, v.store, fixedLimits(simTimeout, 2), func() time.Time { return v.now },
		slog.New(slog.DiscardHandler), nil)
	v.accounts = newAccounts()
	require.NoError(v.t, v.load())
}

func runAt(t time.Time) []run { return []run{{t.UnixMilli(), t.UnixMilli()}} }

// claimAfter advances the clock and claims the current time.
func (v *testVoter) claimAfter(d time.Duration, cluster, replica string) vote {
	v.t.Helper()
	v.now = v.now.Add(d)
	result, err := v.claim(claim{Source: Source{cluster, replica}, Tenant: simTenant, Runs: runAt(v.now)})
	require.NoError(v.t, err)
	return result
}

func TestVoterFailsOverAfterTimeout(t *testing.T) {
	v := newTestVoter(t, newMemoryStore())
	first := term{"a", v.now.Add(-simTimeout).UnixMilli(), v.now.UnixMilli() + lease}
	require.Equal(t, []term{first}, v.claimAfter(0, "c", "a").Terms)
	require.Equal(t, []term{first}, v.claimAfter(simTimeout-time.Millisecond, "c", "b").Terms)

	got := v.claimAfter(time.Millisecond, "c", "b")
	require.Equal(t, []term{first, {"b", first.Until + gap, v.now.UnixMilli() + lease}}, got.Terms)
	require.Equal(t, 1.0, testutil.ToFloat64(v.failovers))
}

func TestVoterDoesNotLeaseTheFuture(t *testing.T) {
	v := newTestVoter(t, newMemoryStore())
	got, err := v.claim(claim{Source: Source{"c", "a"}, Tenant: simTenant, Runs: runAt(v.now.Add(time.Hour))})
	require.NoError(t, err)
	require.Equal(t, v.now.UnixMilli()+lease, got.Terms[0].Until)
}

// claimBacklog claims all time up to now.
func (v *testVoter) claimBacklog(cluster, replica string) vote {
	v.t.Helper()
	runs := []run{{0, v.now.UnixMilli()}}
	result, err := v.claim(claim{Source: Source{cluster, replica}, Tenant: simTenant, Runs: runs})
	require.NoError(v.t, err)
	return result
}

func TestVoterKeepsLeasesAcrossRestart(t *testing.T) {
	v := newTestVoter(t, newDirStore(t))
	idle := lastTerm(v.claimBacklog("idle", "a"))
	v.now = v.now.Add(idleAfter)
	v.claimBacklog("active", "a")
	require.NoError(t, v.sweep())
	active := lastTerm(v.claimAfter(10*time.Second, "active", "a")) // This extension is not written to disk.

	v.now = v.now.Add(time.Hour)
	v.restart()
	require.Len(t, v.claimAfter(0, "active", "b").Terms, 1, "the leader must get time to reconnect")
	v.now = v.now.Add(simTimeout)
	from := lastTerm(v.claimBacklog("active", "b")).From
	require.GreaterOrEqual(t, from, active.Until+gap)
	require.Less(t, from, active.Until+30_000, "the standby must be able to deliver its backlog")
	require.Equal(t, idle.Until+gap, lastTerm(v.claimBacklog("idle", "b")).From)
}

// The old format has no record of removed terms, and does not bound the growth of the last term.
func TestVoterReadsLeasesOfFormatLevel3(t *testing.T) {
	s := newDirStore(t)
	v := newTestVoter(t, s)
	reserved := v.now.UnixMilli()
	require.NoError(t, s.saveTenure(tenure{Floor: noFloor, Reserved: reserved}))
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, tenantPrefix+simTenant),
		[]byte(`{"pairs":{"c":{"terms":[{"replica":"a","from":60000,"until":70000}]}},"floor":0}`), 0o644))
	v.restart()
	got := v.claimBacklog("c", "b")
	require.Equal(t, vote{Terms: []term{{"a", 60000, reserved}}, Floor: 59999}, got)
}

func TestVoterClosesTheShortestHoles(t *testing.T) {
	v := newTestVoter(t, newMemoryStore())
	first := lastTerm(v.claimAfter(0, "c", "a"))
	v.claimAfter(time.Hour, "c", "a")
	var got vote
	for range 2 * maxTerms {
		got = v.claimAfter(time.Minute, "c", "a")
	}
	require.Len(t, got.Terms, maxHoles+1)
	require.Equal(t, first, got.Terms[0])
	require.EqualValues(t, noFloor, got.Floor)
}

// The leader is down for one of every two minutes, while the standby cannot reach Duramen for the 2 hours that
// Prometheus can buffer.
func TestStandbyFillsEveryOutageOfFlappingLeader(t *testing.T) {
	const scrape = 15 * time.Second
	v := newTestVoter(t, newMemoryStore())
	start := v.now
	var onlyCopies []int64
	for at := start; at.Before(start.Add(2 * time.Hour)); at = at.Add(scrape) {
		switch phase := at.Sub(start) % (2 * time.Minute); {
		case phase < time.Minute:
			v.claimAfter(at.Sub(v.now), "c", "a")
		case phase > time.Minute: // The first scrape can fall into the margin after the leader's term.
			onlyCopies = append(onlyCopies, at.UnixMilli())
		}
	}

	v.now = v.now.Add(2 * time.Minute)
	lost := 0
	for at := start; at.Before(start.Add(2 * time.Hour)); at = at.Add(scrape) {
		got, err := v.claim(claim{Source: Source{"c", "b"}, Tenant: simTenant, Runs: runAt(at)})
		require.NoError(t, err)
		covers := func(x term) bool { return x.Replica == "b" && x.From <= at.UnixMilli() && at.UnixMilli() <= x.Until }
		if slices.Contains(onlyCopies, at.UnixMilli()) && !slices.ContainsFunc(got.Terms, covers) {
			lost++
		}
	}
	require.Zero(t, lost, "of %d scrapes that only the standby has", len(onlyCopies))
}

func lastTerm(v vote) term { return history{Terms: v.Terms}.last() }

func TestVoterWithCorruptFileDoesNotLeaseOldTime(t *testing.T) {
	for _, name := range []string{tenureFile, tenantPrefix + simTenant} {
		s := newDirStore(t)
		v := newTestVoter(t, s)
		v.claimAfter(0, "c", "a")
		until := lastTerm(v.claimAfter(time.Minute, "c", "a")).Until
		require.NoError(t, os.WriteFile(filepath.Join(s.dir, name), nil, 0o644))

		v.restart()
		v.now = v.now.Add(time.Minute)
		terms := v.claimBacklog("c", "b").Terms
		first := slices.IndexFunc(terms, func(t term) bool { return t.Replica == "b" })
		require.GreaterOrEqual(t, terms[first].From, until+gap, name)
	}
}

func TestVoterGrantsNothingThatItCannotSave(t *testing.T) {
	s := newMemoryStore()
	v := newTestVoter(t, s)
	v.claimAfter(0, "other", "a")

	s.err = errors.New("disk full")
	_, err := v.claim(claim{Source: Source{"c", "a"}, Tenant: simTenant, Runs: runAt(v.now)})
	require.ErrorIs(t, err, s.err)
	v.now = v.now.Add(time.Minute)
	_, err = v.claim(claim{Source: Source{"other", "a"}, Tenant: simTenant, Runs: runAt(v.now)})
	require.ErrorIs(t, err, s.err)
	require.Equal(t, 2.0, testutil.ToFloat64(v.saveFailures))

	s.err = nil
	require.Equal(t, "b", v.claimAfter(0, "c", "b").Terms[0].Replica)
}

func TestVoterBoundsItsState(t *testing.T) {
	s := newDirStore(t)
	v := newTestVoter(t, s)
	var last vote
	for i := range 2 * maxTerms {
		last = v.claimAfter(simTimeout, "first", fmt.Sprint("replica-", i))
	}
	require.Len(t, last.Terms, maxTerms)
	v.claimAfter(0, "second", "a")
	require.True(t, v.claimAfter(0, "third", "a").TooManyClusters)
	require.NoError(t, v.sweep())
	require.Equal(t, 2.0, testutil.ToFloat64(v.pairs))
	require.Equal(t, 1.0, testutil.ToFloat64(v.flapping))

	// An expired pair makes room, but its time is not leased again.
	v.now = v.now.Add(pairRetention)
	require.NoError(t, v.sweep())
	v.restart()
	require.Empty(t, v.status(simTenant))
	require.Greater(t, v.claimBacklog("first", "b").Terms[0].From, last.Terms[maxTerms-1].Until+gap)

	v.now = v.now.Add(2 * floorRetention)
	require.NoError(t, v.sweep())
	require.NoError(t, v.sweep())
	require.Empty(t, v.accounts.Usage(simTenant))
	require.NoFileExists(t, filepath.Join(s.dir, tenantPrefix+simTenant))
}

func TestVoterRemovesPairsOfDeletedTenant(t *testing.T) {
	s := newDirStore(t)
	v := newTestVoter(t, s)
	v.claimAfter(0, "secret", "a")
	v.deleting = true
	require.True(t, v.claimAfter(0, "secret", "a").TenantDeleted)

	require.NoError(t, v.sweep())
	require.Empty(t, v.status(simTenant))
	data, err := os.ReadFile(filepath.Join(s.dir, tenantPrefix+simTenant))
	require.NoError(t, err)
	require.NotContains(t, string(data), "secret")
}

func TestValidateRejectsInvalidClaim(t *testing.T) {
	for field, corrupt := range map[string]func(*claim){
		"tenant":  func(c *claim) { c.Tenant = "../t" },
		"cluster": func(c *claim) { c.Cluster = "" },
		"replica": func(c *claim) { c.Replica = strings.Repeat("r", MaxNameBytes+1) },
		"runs":    func(c *claim) { c.Runs = []run{{From: 2, To: 1}} },
	} {
		c := claim{Source: Source{Cluster: "c", Replica: "r"}, Tenant: "t", Runs: []run{{From: 1, To: 2}}}
		require.NoError(t, c.validate())
		corrupt(&c)
		require.Error(t, c.validate(), field)
	}
}

func TestStatusNamesOnlyMajorityLeaders(t *testing.T) {
	got := mergeReports([][]Pair{
		{{"split", "a", 1, 1, nil}, {"agreed", "b", 5, 8, nil}},
		{{"split", "b", 1, 1, nil}, {"agreed", "b", 3, 7, nil}},
		{{"agreed", "a", 1, 9, nil}},
	}, 2)
	require.Equal(t, []Pair{{"agreed", "b", 3, 8, nil}, {Cluster: "split"}}, got)
}

func newAccounts() *memaccount.Accounts {
	cfg := memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 26}
	return memaccount.New(cfg, slog.New(slog.DiscardHandler), nil)
}

// exhaust fills the account of simTenant.
func exhaust(a *memaccount.Accounts) (release func()) {
	charge := a.NewCharge(simTenant, memaccount.Rules)
	charge.Force(a.Limit(simTenant))
	return charge.Release
}

func TestVoterChargesPairs(t *testing.T) {
	v := newTestVoter(t, newDirStore(t))
	add := func(tenantID string) error {
		_, err := v.claim(claim{Source: Source{"new", "a"}, Tenant: tenantID, Runs: runAt(v.now)})
		return err
	}
	v.claimAfter(0, "known", "a")
	usage := v.accounts.Usage(simTenant)
	v.restart()
	require.Equal(t, usage, v.accounts.Usage(simTenant))

	exhaust(v.accounts)
	require.ErrorIs(t, add(simTenant), memaccount.ErrExhausted)
	require.NoError(t, add("other"))
	require.Len(t, v.claimAfter(time.Minute, "known", "b").Terms, 2, "a failover needs no new record")
}

func TestStandbyFillsAllGapsWhileAccountIsFull(t *testing.T) {
	const outages, period = maxHoles - 1, 2 * time.Minute
	v := newTestVoter(t, newMemoryStore())
	start := v.now
	var b ballot
	b.setVoters([]string{"voter"}, 1)
	// send claims the time of one sample, and returns the verdict of a distributor.
	send := func(replica string, at time.Time) Verdict {
		got, err := v.claim(claim{Source: Source{"c", replica}, Tenant: simTenant, Runs: runAt(at)})
		b.record("voter", got, err, v.now)
		return b.verdict(replica, at.UnixMilli(), v.now, gap)
	}
	for i := range outages + 1 {
		v.now = start.Add(time.Duration(i) * period)
		require.Equal(t, Store, send("a", v.now))
	}
	onlyCopy := func(outage int) time.Time { return start.Add(time.Duration(outage)*period + period/2) }

	defer exhaust(v.accounts)()
	before := v.accounts.Usage(simTenant)[memaccount.HAPairs.String()]
	for i := outages - 1; i >= 0; i-- {
		require.Equal(t, Store, send("b", onlyCopy(i)), "outage %d", i)
	}
	v.now = v.now.Add(period)
	require.Equal(t, Store, send("a", v.now), "the leader must be able to return after a gap")
	require.Greater(t, v.accounts.Usage(simTenant)[memaccount.HAPairs.String()], before)
}

// A process with 1 GiB has a budget for state of about 36 MiB, of which one tenant gets seven eighths.
func TestDefaultNumberOfPairsFitsSmallProcess(t *testing.T) {
	const cluster = "a-usual-cluster-name"
	perPair := historyBytes(cluster, history{}) + new(trackedPair).bytes(cluster)
	require.Less(t, perPair*int64(tenant.DefaultValues().MaxHAClusters), int64(31<<20))
}
