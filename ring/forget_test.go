package ring

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// clusterWithCrashedIngester returns a cluster in which ingester-a-0 sent its last heartbeat at
// start. At now, four hours later, all other ingesters have shipped just far enough to forget it.
func clusterWithCrashedIngester(t *testing.T) (members []Member, now time.Time) {
	now = start.Add(4 * time.Hour)
	members = cluster(2, "a", "b", "c")
	for i := range members {
		members[i].Seen, members[i].Heartbeat = ms(now), ms(now)
		members[i].ShippedUpTo = ms(start.Add(3*time.Hour + defaultHeartbeatTimeout))
	}
	return change(t, members, "ingester-a-0", func(m *Member) {
		m.Seen, m.Heartbeat, m.ShippedUpTo, m.Epoch = ms(start), ms(start), 0, 7
	}), now
}

func TestForgetWithProof(t *testing.T) {
	members, now := clusterWithCrashedIngester(t)
	tomb, reasons := New(Config{}, entriesOf(members), now).Forget("ingester-a-0", now)
	require.Empty(t, reasons)
	require.Equal(t, Tombstone{
		ID:      "ingester-a-0",
		Epoch:   7,
		Counter: 1,
		At:      ms(now),
		Zone:    "a",
		Floor:   ms(start.Add(defaultHeartbeatTimeout + tenant.MaxFutureTolerance)),
	}, tomb)
	table := merged(entriesOf(members), []Entry{ForgetEntry(tomb)})
	r := New(Config{}, table.Entries(), now)
	_, ok := r.Get("ingester-a-0")
	require.False(t, ok)
	require.Equal(t, tomb.Floor, r.Floor(now))
}

// TestTombstoneDoesNotSupersedeLaterAnnouncement covers a partitioned process that forgets a
// joining member which has announced itself again since.
func TestTombstoneDoesNotSupersedeLaterAnnouncement(t *testing.T) {
	m := ingester("a", 0)
	m.State, m.Fresh, m.Epoch, m.Counter = Joining, true, 1, 3
	now := start.Add(time.Hour)
	_, reasons := New(Config{}, entriesOf([]Member{m}), now).Forget(m.ID, now)
	require.Len(t, reasons, 1, "no live ingester can confirm that the member accepted no samples")
	members := []Member{m, ingester("b", 0), ingester("c", 0)}
	members[1].Seen, members[2].Seen = ms(now), ms(now)
	tomb, reasons := New(Config{}, entriesOf(members), now).Forget(m.ID, now)
	require.Empty(t, reasons)
	m.State, m.Fresh, m.Counter = Active, false, 4
	for _, order := range [][]Entry{{ForgetEntry(tomb), MemberEntry(m)}, {MemberEntry(m), ForgetEntry(tomb)}} {
		e, _ := merged(order).Get(m.ID)
		require.Nil(t, e.Forgotten)
	}
	tomb.Counter = 0 // an operator accepts the loss
	e, _ := merged([]Entry{MemberEntry(m)}, []Entry{ForgetEntry(tomb)}).Get(m.ID)
	require.NotNil(t, e.Forgotten)
}

// TestForgetRequiresEveryCondition checks that each unmet condition alone keeps the ingester in the
// ring and is reported.
func TestForgetRequiresEveryCondition(t *testing.T) {
	good, now := clusterWithCrashedIngester(t)
	const id = "ingester-a-0"
	for name, c := range map[string]struct {
		rf         int
		change     string
		f          func(*Member)
		wantReason string
	}{
		"alive":          {3, id, func(m *Member) { m.Seen = ms(now) }, "alive"},
		"left":           {3, id, func(m *Member) { m.State = Left }, "left after uploading all samples"},
		"own data loss":  {3, id, func(m *Member) { m.LostBefore = ms(now) }, "lost data earlier"},
		"single replica": {1, id, func(*Member) {}, "replication factor is 1"},
		"not shipped": {
			3, "ingester-b-1", func(m *Member) { m.ShippedUpTo-- }, "ingester-b-1 in zone b has uploaded",
		},
		"never shipped": {
			3, "ingester-b-1", func(m *Member) { m.ShippedUpTo = 0 }, "up to the beginning of time",
		},
		"peer unreachable": {
			3, "ingester-c-0", func(m *Member) { m.Seen = ms(start) }, "ingester-c-0 in zone c is also unreachable",
		},
		"another lost its disk": {
			3, "ingester-c-0", func(m *Member) { m.LostBefore = ms(start) }, "ingester-c-0 in zone c has lost data",
		},
		"more replicas than zones": {
			5, id, func(*Member) {}, "only 2 other zones have ingesters that were registered at the last heartbeat, " +
				"but the samples may be in any of 4 other zones",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := New(Config{ReplicationFactor: c.rf}, entriesOf(change(t, good, c.change, c.f)), now)
			_, reasons := r.Forget(id, now)
			require.Len(t, reasons, 1)
			require.Contains(t, strings.Join(reasons, "\n"), c.wantReason)
		})
	}
	_, reasons := New(Config{}, entriesOf(good), now).Forget("unknown", now)
	require.Len(t, reasons, 1)
}

// TestForgetIgnoresUnrelatedMembers checks that members which cannot hold replicas of the
// ingester's samples do not block forgetting it. It also checks that a member without samples needs
// no upload progress.
func TestForgetIgnoresUnrelatedMembers(t *testing.T) {
	good, now := clusterWithCrashedIngester(t)
	for name, f := range map[string]func(*Member){
		"registered later": func(m *Member) { m.Registered, m.ShippedUpTo = ms(start)+1, 0 },
		"never active":     func(m *Member) { m.State, m.Fresh, m.ShippedUpTo = Joining, true, 0 },
		"left":             func(m *Member) { m.State, m.ShippedUpTo = Left, 0 },
		"not an ingester":  func(m *Member) { m.Roles, m.ShippedUpTo = []Role{RoleQuerier}, 0 },
		"same zone":        func(m *Member) { m.Zone, m.Ordinal, m.ShippedUpTo, m.Seen = "a", 5, 0, 0 },
	} {
		_, reasons := New(Config{}, entriesOf(change(t, good, "ingester-b-1", f)), now).Forget("ingester-a-0", now)
		require.Empty(t, reasons, name)
	}
	for name, f := range map[string]func(*Member){
		"not an ingester":            func(m *Member) { m.Roles = []Role{RoleQuerier} },
		"never was active":           func(m *Member) { m.State, m.Fresh = Joining, true },
		"new and without an ordinal": func(m *Member) { m.State, m.Fresh, m.Ordinal = Joining, true, NoOrdinal },
	} {
		_, reasons := New(Config{}, entriesOf(change(t, good, "ingester-a-0", f)), now).Forget("ingester-a-0", now)
		require.Empty(t, reasons, name)
	}
}

// A member of a large cluster may have accepted samples long after its last known heartbeat.
func TestForgetAllowsForStretchedInterval(t *testing.T) {
	members, now := clusterWithCrashedIngester(t)
	plain, _ := New(Config{}, entriesOf(members), now).Forget("ingester-a-0", now)
	members = change(t, members, "ingester-a-0", func(m *Member) { m.Interval = 30_000 })
	for _, further := range []int64{89_999, 1} {
		_, reasons := New(Config{}, entriesOf(members), now).Forget("ingester-a-0", now)
		require.NotEmpty(t, reasons)
		for i := range members {
			members[i].ShippedUpTo += further
		}
	}
	tomb, reasons := New(Config{}, entriesOf(members), now).Forget("ingester-a-0", now)
	require.Empty(t, reasons)
	require.Equal(t, plain.Floor+90_000, tomb.Floor)
}

// forceForget returns the ring after a forced removal, and the tombstone.
func forceForget(r *Ring, id string) (*Ring, Tombstone) {
	t, _ := r.Forget(id, start)
	t = r.AcceptLoss(t)
	table := NewTable()
	Merge(table, start, r.Entries()...)
	Merge(table, start, ForgetEntry(t))
	return r.Next(table.Entries(), start), t
}

// A zone without ingesters would complete a quorum without any response.
func TestForcedForgetLeavesNoEmptyZone(t *testing.T) {
	r, _ := forceForget(ringOf(3, cluster(1, "a", "b", "c")...), "ingester-c-0")
	require.Len(t, r.ReadZones(), 2)
	require.Zero(t, r.MaxUnavailableZones())
}

func TestLossOfForcedForgetEndsWithUploads(t *testing.T) {
	for _, zones := range [][]string{{"a", "b"}, {"a", "b", "c"}, {"a", "b", "c", "d"}} {
		r, tombstone := forceForget(ringOf(3, cluster(2, zones...)...), "ingester-a-0")
		require.Greater(t, r.ReadZones()[0].CompleteFrom, ms(start), zones)
		require.Empty(t, r.ClearedTombstones())
		_, reasons := r.Forget("ingester-b-0", start.Add(time.Hour))
		require.Contains(t, reasons, "ingester-a-0 in zone a was removed before it had uploaded its samples")

		entries := slices.Clone(r.Entries())
		for i := range entries {
			entries[i].Member.ShippedUpTo = ms(start.Add(4 * time.Hour))
		}
		r = r.Next(entries, start)
		require.Negative(t, r.ReadZones()[0].CompleteFrom)
		require.Equal(t, tombstone.LostBefore, r.Floor(start))
		cleared := r.ClearedTombstones()[0]
		require.Equal(t, tombstone.LostBefore, cleared.Floor)
		require.True(t, Newer(new(ForgetEntry(cleared)), new(ForgetEntry(tombstone))))
	}
}

func TestForcedForgetUsesFactorOfForgottenIngester(t *testing.T) {
	m := ingester("a", 0)
	m.ReplicationFactor = 3
	_, tombstone := forceForget(ringOf(1, m), m.ID)
	require.Positive(t, tombstone.LostBefore)
}
