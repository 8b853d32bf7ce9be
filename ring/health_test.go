package ring

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

// TestHealth checks the exact summary, because operators use it to decide whether to restart a
// zone.
func TestHealth(t *testing.T) {
	set := func(state State) func(*Member) { return func(m *Member) { m.State = state } }
	joined := func(m *Member) { m.State, m.Report.Stored = Joining, 1 }
	fresh := func(m *Member) { m.State, m.Fresh = Joining, true }
	with := func(members []Member, changes ...any) []Member {
		for i := 0; i < len(changes); i += 2 {
			members = change(t, members, changes[i].(string), changes[i+1].(func(*Member)))
		}
		return members
	}
	queries := func(m *Member) { m.Roles = append(slices.Clone(m.Roles), RoleQuerier) }
	role := func(id, zone string, roles ...Role) Member {
		return Member{ID: id, Zone: zone, Roles: roles, State: Active, Ordinal: NoOrdinal, Seen: ms(start)}
	}
	three := cluster(2, "a", "b", "c")
	for name, c := range map[string]struct {
		rf          int
		members     []Member
		unreachable []string
		full        []string // members that reject writes
		starting    []string
		unproven    []string
		level       Level
		spare       int
		want        string
	}{
		"healthy": {
			members: three,
			level:   LevelOK,
			spare:   1,
			want:    "Zones a, b and c are available. Any one zone can fail or be restarted.",
		},
		"one zone down": {
			members: three, unreachable: []string{"ingester-c-0", "ingester-c-1"}, level: LevelWarn,
			want: "Degraded: only zones a and b are fully available. Do not restart another zone: ingester-c-0 is " +
				"unreachable, ingester-c-1 is unreachable.",
		},
		"one zone partly down": {
			members: three, unreachable: []string{"ingester-c-1"}, level: LevelWarn,
			want: "Degraded: only zones a and b are fully available. Do not restart another zone: ingester-c-1 is " +
				"unreachable.",
		},
		"ingester replays its WAL": {
			members: with(three, "ingester-b-0", set(Joining)), starting: []string{"ingester-b-0"}, level: LevelWarn,
			want: "Degraded: only zones a and c are fully available. Do not restart another zone: ingester-b-0 " +
				"is starting.",
		},
		"a scale-up adds an ingester to every zone": {
			members: with(cluster(2, "a", "b", "c"),
				"ingester-a-1", joined, "ingester-b-1", joined, "ingester-c-1", joined),
			level: LevelWarn, spare: 1,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted. ingester-a-1 is starting, " +
				"ingester-b-1 is starting, and 1 more.",
		},
		"new ingester without samples": {
			members: with(three, "ingester-b-0", fresh), level: LevelOK, spare: 1,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted.",
		},
		"leaving ingester still serves queries": {
			members: with(three, "ingester-b-0", set(Leaving)), level: LevelOK, spare: 1,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted.",
		},
		"ingester has left": {
			members:     with(three, "ingester-b-0", set(Left)),
			unreachable: []string{"ingester-b-0"},
			level:       LevelOK,
			spare:       1,
			want:        "Zones a, b and c are available. Any one zone can fail or be restarted.",
		},
		"whole zone drained": {
			members: with(three, "ingester-b-0", set(ReadOnly), "ingester-b-1", set(Leaving)), level: LevelWarn,
			want: "Zones a, b and c are available. Do not restart any zone: ingesters accept writes in only 2 " +
				"of 3 zones.",
		},
		"full disk": {
			members: three, full: []string{"ingester-a-1"}, level: LevelWarn,
			want: "Zones a, b and c are available. Do not restart any zone: ingester-a-1 rejects writes.",
		},
		"full disk and another zone down": {
			members: three, full: []string{"ingester-a-1"}, unreachable: []string{"ingester-b-1"}, level: LevelBad,
			want: "Degraded: only zones a and c are fully available. Writes are failing: ingester-b-1 is " +
				"unreachable, ingester-a-1 rejects writes.",
		},
		"ingesters with different series down in two zones": {
			members: three, unreachable: []string{"ingester-a-0", "ingester-b-1"}, level: LevelBad,
			want: "Degraded: only zone c is fully available. Queries are failing: ingester-a-0 is unreachable, " +
				"ingester-b-1 is unreachable.",
		},
		"two zones down": {
			members: cluster(1, "a", "b", "c"), unreachable: []string{"ingester-a-0", "ingester-b-0"}, level: LevelBad,
			want: "Degraded: only zone c is fully available. Queries and writes are failing: ingester-a-0 is " +
				"unreachable, ingester-b-0 is unreachable.",
		},
		"unproven disk": {
			members: three, unproven: []string{"ingester-b-0"}, level: LevelWarn,
			want: "Zones a, b and c are available. Do not restart any zone: zone b may be missing samples, because " +
				"ingester-b-0 may have lost samples, the unproven start of ingester-b-0 needs the uploads of the " +
				"other zones; waiting for ingester-a-0, ingester-a-1, ingester-c-0, ingester-c-1: " +
				record.Options + ".",
		},
		"unproven disk and another zone down": {
			members: three, unproven: []string{"ingester-b-0"}, unreachable: []string{"ingester-a-0"}, level: LevelWarn,
			want: "Degraded: only zones b and c are fully available. Do not restart another zone: ingester-a-0 is " +
				"unreachable, zone b may be missing samples, because ingester-b-0 may have lost samples, and 1 more.",
		},
		"more zones than replicas": {
			members: cluster(1, "a", "b", "c", "d"), level: LevelOK, spare: 1,
			want: "Zones a, b, c and d are available. Any one zone can fail or be restarted.",
		},
		"more zones than replicas, one down": {
			members: cluster(1, "a", "b", "c", "d"), unreachable: []string{"ingester-d-0"}, level: LevelWarn,
			want: "Degraded: only zones a, b and c are fully available. Do not restart another zone: ingester-d-0 is " +
				"unreachable.",
		},
		"fewer zones than replicas": {
			members: cluster(1, "a", "b"), level: LevelWarn,
			want: "Zones a and b are available. Do not restart any zone: the replication factor of 3 requires that " +
				"many zones, but ingesters are known in only 2.",
		},
		"one of five zones down": {
			rf:          5,
			members:     cluster(1, "a", "b", "c", "d", "e"),
			unreachable: []string{"ingester-a-0"},
			level:       LevelWarn,
			spare:       1,
			want: "Degraded: only zones b, c, d and e are fully available. Any one zone can fail or be " +
				"restarted. ingester-a-0 is unreachable.",
		},
		"five replicas": {
			rf: 5, members: cluster(1, "a", "b", "c", "d", "e"), level: LevelOK, spare: 2,
			want: "Zones a, b, c, d and e are available. Any 2 zones can fail or be restarted.",
		},
		"two replicas": {
			rf: 2, members: cluster(1, "a", "b"), level: LevelOK,
			want: "Zones a and b are available. Writes need all replicas and are delayed while a zone restarts.",
		},
		"one replica": {
			rf: 1, members: cluster(2, "a"), level: LevelOK,
			want: "Zone a is available. The replication factor is 1, so writes are delayed and queries fail while an " +
				"ingester restarts.",
		},
		"no ingesters": {
			level: LevelBad,
			want: "No ingesters are in the ring. Queries and writes are failing: the replication factor of 3 " +
				"requires that many zones, but ingesters are known in only 0.",
		},
		"single querier": {
			members: append(cluster(1, "a", "b", "c"), role("d-0", "a", RoleDistributor),
				role("d-1", "b", RoleDistributor), role("q-0", "", RoleQuerier, RoleStoreGateway)),
			level: LevelOK,
			spare: 1,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted, but q-0 is the " +
				"only querier.",
		},
		"roles available in one zone only": {
			members: append(cluster(1, "a", "b", "c"), role("d-0", "a", RoleDistributor),
				role("d-1", "b", RoleDistributor), role("q-0", "a", RoleQuerier), role("q-1", "b", RoleQuerier),
				role("s-0", "a", RoleStoreGateway), role("s-1", "a", RoleStoreGateway)),
			unreachable: []string{"q-1"}, level: LevelWarn,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted, but zone a has the only " +
				"querier and store-gateway. q-1 is unreachable.",
		},
		"zone and querier down": {
			members: append(cluster(1, "a", "b", "c"), role("q-0", "a", RoleQuerier), role("q-1", "b", RoleQuerier),
				role("q-2", "c", RoleQuerier)),
			unreachable: []string{"q-1", "ingester-c-0"}, level: LevelWarn,
			want: "Degraded: only zones a and b are fully available. Do not restart another zone: ingester-c-0 is " +
				"unreachable.",
		},
		"no distributor": {
			members:     append(cluster(1, "a", "b", "c"), role("d-0", "a", RoleDistributor)),
			unreachable: []string{"d-0"},
			level:       LevelBad,
			want:        "Zones a, b and c are available. Writes are failing: no distributor is available.",
		},
		"no ruler": {
			members:     append(cluster(1, "a", "b", "c"), role("r-0", "a", RoleRuler)),
			unreachable: []string{"r-0"},
			level:       LevelBad,
			want:        "Zones a, b and c are available. Rule evaluations are failing: no ruler is available.",
		},
		"zone with the only distributor down": {
			members:     append(cluster(1, "a", "b", "c"), role("d-0", "a", RoleDistributor)),
			unreachable: []string{"d-0", "ingester-a-0"},
			level:       LevelBad,
			want: "Degraded: only zones b and c are fully available. Writes are failing: no distributor is " +
				"available, ingester-a-0 is unreachable.",
		},
		"only querier is leaving": {
			members: with(append(cluster(1, "a", "b", "c"), role("q-0", "a", RoleQuerier)), "q-0", set(Leaving)),
			level:   LevelBad,
			want:    "Zones a, b and c are available. Queries are failing: no querier is available.",
		},
		"the other querier is starting": {
			members: with(append(cluster(1, "a", "b", "c"), role("q-0", "a", RoleQuerier),
				role("q-1", "b", RoleQuerier)), "q-1", set(Joining)),
			level: LevelWarn,
			want: "Zones a, b and c are available. Any one zone can fail or be restarted, but zone a has the only " +
				"querier. q-1 is starting.",
		},
		"virtual zones with all queriers in one zone": {
			members: with(cluster(6, ""), "ingester--0", queries, "ingester--3", queries), level: LevelOK,
			want: "Zones virtual-0, virtual-1 and virtual-2 are available. Any one zone can fail or be restarted, " +
				"but zone virtual-0 has the only querier.",
		},
		"drained ingester may reject writes": {
			members: with(three, "ingester-b-0", set(ReadOnly)),
			full:    []string{"ingester-b-0"},
			level:   LevelOK,
			spare:   1,
			want:    "Zones a, b and c are available. Any one zone can fail or be restarted.",
		},
		"two unproven disks and a zone down": {
			rf:          5,
			members:     cluster(1, "a", "b", "c", "d", "e"),
			unproven:    []string{"ingester-a-0", "ingester-b-0"},
			unreachable: []string{"ingester-c-0"},
			level:       LevelWarn,
			want: "Degraded: only zones a, b, d and e are fully available. Do not restart another zone: zone " +
				"a may be missing samples, because ingester-a-0 may have lost samples, zone b may be missing " +
				"samples, because ingester-b-0 may have lost samples, and 3 more.",
		},
		"five replicas and queriers in two zones": {
			rf: 5,
			members: append(cluster(1, "a", "b", "c", "d", "e"), role("q-0", "a", RoleQuerier),
				role("q-1", "b", RoleQuerier)),
			level: LevelOK,
			spare: 1,
			want:  "Zones a, b, c, d and e are available. Any one zone can fail or be restarted.",
		},
		"two replicas and one querier": {
			rf: 2, members: append(cluster(1, "a", "b"), role("q-0", "a", RoleQuerier)), level: LevelOK,
			want: "Zones a and b are available. Writes need all replicas and are delayed while a zone restarts, but " +
				"zone a has the only querier.",
		},
	} {
		t.Run(name, func(t *testing.T) {
			conditions := map[string]Condition{}
			for _, id := range c.unreachable {
				conditions[id] = Unreachable
			}
			for _, id := range c.starting {
				conditions[id] = Starting
			}
			for _, id := range c.full {
				conditions[id] = RejectsWrites
			}
			members := slices.Clone(c.members)
			// Add healthy instances of the roles that the case does not define.
			for _, of := range []Role{RoleDistributor, RoleQuerier} {
				if !slices.ContainsFunc(members, func(m Member) bool { return m.Has(of) }) {
					members = append(members, role(string(of)+"-0", "", of), role(string(of)+"-1", "", of),
						role(string(of)+"-2", "", of))
				}
			}
			rec := recordOf(Config{ReplicationFactor: c.rf}, entriesOf(members))
			for _, id := range c.unproven {
				rec.MarkUnproven(rec.Holder(id), false, 0)
			}
			r := New(Config{}, rec, entriesOf(members), start.Add(time.Second))
			onNodes := r.HealthIn(NodeDomain, func(m Member) Condition { return conditions[m.ID] }).Summary
			require.NotRegexp(t, "zones? can fail", onNodes)
			require.Equal(t, strings.Contains(c.want, "can fail"), strings.Contains(onNodes, "may share"), onNodes)
			h := r.Health(func(m Member) Condition { return conditions[m.ID] })
			require.Equal(t, c.want, h.Summary)
			require.Equal(t, c.level, h.Level)
			require.Equal(t, c.spare, h.SpareZones)
		})
	}
}

// TestSpareZonesCanFail checks on random clusters that the failure of Spare more zones does not
// make requests fail.
func TestSpareZonesCanFail(t *testing.T) {
	rnd, spared := seeded(t, 15), 0
	for range 400 {
		zones := []string{"a", "b", "c", "d", "e"}[:1+rnd.IntN(5)]
		members, conditions := cluster(1+rnd.IntN(3), zones...), map[string]Condition{}
		for i := range 4 + rnd.IntN(8) {
			at, role := zones[rnd.IntN(len(zones))], []Role{RoleDistributor, RoleQuerier}[i%2]
			members = append(members, Member{
				ID:      fmt.Sprint("other-", i),
				Zone:    at,
				Roles:   []Role{role},
				State:   Active,
				Ordinal: NoOrdinal,
				Seen:    ms(start),
			})
		}
		for range rnd.IntN(4) {
			m := &members[rnd.IntN(len(members))]
			m.State, conditions[m.ID] = State(rnd.IntN(6)), Condition(rnd.IntN(4))
		}
		r := newRing(Config{ReplicationFactor: 1 + rnd.IntN(5)}, entriesOf(members), start)
		before := r.Health(func(m Member) Condition { return conditions[m.ID] })
		if before.SpareZones == 0 {
			continue
		}
		spared++
		for i := range zones {
			gone := slices.Concat(zones, zones)[i : i+min(before.SpareZones, len(zones))]
			after := r.Health(func(m Member) Condition {
				if slices.Contains(gone, m.Zone) {
					return Unreachable
				}
				return conditions[m.ID]
			})
			require.NotEqual(t, LevelBad, after.Level, "%s, then without %s: %s", before.Summary, gone, after.Summary)
		}
	}
	require.Greater(t, spared, 50)
}
