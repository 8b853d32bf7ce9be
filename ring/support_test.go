package ring

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

// start is the initial time of the test clusters.
var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func ms(t time.Time) int64 { return t.UnixMilli() }

// ingester returns a healthy ingester that registered a day before start. Its heartbeat and upload
// progress are at start.
func ingester(zone string, number int) Member {
	return Member{
		ID: fmt.Sprintf("ingester-%s-%d", zone, number), Roles: []Role{RoleIngester}, Zone: zone, Ordinal: number,
		StorageID: fmt.Sprint("disk-", zone, number),
		Address:   "127.0.0.1:1", State: Active, Epoch: 1, Counter: 1, Heartbeat: ms(start),
		Registered: ms(start.Add(-24 * time.Hour)), ShippedUpTo: ms(start), Seen: ms(start),
	}
}

// cluster returns n healthy ingesters in each of the zones.
func cluster(n int, zones ...string) (members []Member) {
	for _, zone := range zones {
		for i := range n {
			members = append(members, ingester(zone, i))
		}
	}
	return members
}

// change returns a copy of members in which f has modified the member with the given ID.
func change(t testing.TB, members []Member, id string, f func(*Member)) []Member {
	t.Helper()
	changed := append([]Member(nil), members...)
	for i := range changed {
		if changed[i].ID == id {
			f(&changed[i])
			return changed
		}
	}
	require.Fail(t, "no member", id)
	return nil
}

func ringOf(rf int, members ...Member) *Ring {
	return newRing(Config{ReplicationFactor: rf}, entriesOf(members), start)
}

func newRing(cfg Config, entries []Entry, now time.Time) *Ring {
	return New(cfg, recordOf(cfg, entries), entries, now)
}

// recordOf returns an open record that lists each ingester that holds data.
func recordOf(cfg Config, entries []Entry) *record.Record {
	rec := &record.Record{Cluster: "bucket/test", Epoch: 1, Phase: record.Open, Factor: cfg.ClusterFactor()}
	for _, e := range entries {
		if m := e.Member; m.Has(RoleIngester) && m.HoldsData() && m.Ordinal >= 0 {
			rec.Disks = append(rec.Disks, record.Disk{
				StorageID: m.StorageID, Instance: m.ID, Ordinal: m.Ordinal,
				Zone: cmp.Or(m.Zone, record.VirtualZone(m.Ordinal, rec.Factor)), Virtual: m.Zone == "",
			})
		}
	}
	return rec
}

func entriesOf(members []Member) (entries []Entry) {
	for _, m := range members {
		entries = append(entries, MemberEntry(m))
	}
	return entries
}

// Slow tests check a sample of the 65,536 partitions.
const (
	sampled     = 4096
	sampledStep = 15
)

// owners returns, for each sampled partition, a map from zone to the ID of the owning ingester.
func owners(t testing.TB, r *Ring, tenant string, shard int) []map[string]string {
	t.Helper()
	p := r.Placement(tenant, shard)
	all := make([]map[string]string, sampled)
	for i := range all {
		replicas := p.Replicas(uint16(i * sampledStep))
		if replicas.Err != nil {
			require.NoError(t, replicas.Err)
		}
		all[i] = map[string]string{}
		for _, slot := range replicas.Members {
			m := r.Ingesters()[slot]
			zone := r.ZoneOf(m)
			if all[i][zone] != "" {
				require.Fail(t, "two replicas in one zone")
			}
			all[i][zone] = m.ID
		}
	}
	return all
}

// requireEqualFast is like require.Equal, but cheap enough to call thousands of times.
func requireEqualFast(t testing.TB, want, got, why string) {
	t.Helper()
	if want != got {
		require.Equal(t, want, got, why)
	}
}

// seeded returns a random number generator and logs the seed if the test fails.
func seeded(t testing.TB, seed uint64) *rand.Rand {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("seed %d", seed)
		}
	})
	return rand.New(rand.NewPCG(seed, 0))
}
