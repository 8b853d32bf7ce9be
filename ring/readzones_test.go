package ring

import (
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestReadZonesMembers checks that queries read every ingester, dead or alive, that may hold
// samples that are not in the bucket.
func TestReadZonesMembers(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member)
		want   bool
	}{
		"active":             {func(*Member) {}, true},
		"dead":               {func(m *Member) { m.Seen = 0 }, true},
		"draining":           {func(m *Member) { m.State = ReadOnly }, true},
		"leaving":            {func(m *Member) { m.State = Leaving }, true},
		"restarting":         {func(m *Member) { m.State = Joining }, true},
		"unknown state":      {func(m *Member) { m.State = Unknown }, true},
		"first start":        {func(m *Member) { m.State, m.Fresh = Joining, true }, false},
		"left":               {func(m *Member) { m.State = Left }, false},
		"not an ingester":    {func(m *Member) { m.Roles = []Role{RoleQuerier} }, false},
		"without an ordinal": {func(m *Member) { m.State, m.Ordinal = Joining, NoOrdinal }, true},
		"fresh and active":   {func(m *Member) { m.Fresh = true }, true},
		"wiped and waiting":  {func(m *Member) { m.State, m.Fresh, m.LostBefore = Joining, true, 5 }, false},
	} {
		t.Run(name, func(t *testing.T) {
			id := "ingester-b-1"
			r := ringOf(3, change(t, cluster(2, "a", "b", "c"), id, c.change)...)
			zones := r.ReadZones()
			require.Len(t, zones, 3)
			var ids []string
			for _, m := range zones[1].Members {
				ids = append(ids, m.ID)
			}
			require.Equal(t, c.want, len(ids) == 2, ids)
			require.Contains(t, ids, "ingester-b-0")
			require.Equal(t, 1, r.MaxUnavailableZones())
		})
	}
}

func TestNewIngestersDoNotCompleteReadQuorum(t *testing.T) {
	for name, c := range map[string]struct {
		rf              int
		active, joining string // one ingester per letter, which is its zone
		awaited         string
		want            int
	}{
		"only new ingesters":         {3, "", "abc", "abc", -2},
		"one active zone":            {3, "a", "bc", "bc", -1},
		"one of two zones is new":    {3, "a", "b", "b", -1},
		"too few zones in any case":  {3, "", "a", "a", -2},
		"the third zone is new":      {3, "ab", "c", "", 1},
		"scale-up":                   {3, "abc", "abc", "", 1},
		"no replication":             {1, "", "a", "a", -1},
		"two of five zones active":   {5, "ab", "cde", "cde", -1},
		"three of five zones active": {5, "abc", "de", "", 2},
	} {
		var members []Member
		for _, zone := range c.active {
			members = append(members, ingester(string(zone), 0))
		}
		for _, zone := range c.joining {
			m := ingester(string(zone), 1)
			m.State, m.Unintroduced = Joining, true
			members = append(members, m)
		}
		r := ringOf(c.rf, members...)
		require.Equal(t, c.awaited, strings.Join(r.AwaitedZones(), ""), name)
		reasons := r.Health(func(Member) Condition { return Healthy }).Reasons
		require.Equal(t, len(c.awaited), strings.Count(strings.Join(reasons, ";"), "no ACTIVE ingester yet"), name)
		require.Equal(t, c.want, r.MaxUnavailableZones(), name)
	}
}

// TestMaxUnavailableZones checks that a query may skip quorum-1 zones, and that unknown zones count
// as skipped.
func TestMaxUnavailableZones(t *testing.T) {
	zones := []string{"a", "b", "c", "d", "e", "f"}
	for _, c := range []struct{ rf, zones, want int }{
		{1, 1, 0},
		{1, 3, 0},
		{1, 0, -1},
		{2, 2, 1},
		{2, 1, 0},
		{2, 0, -1},
		{2, 3, 1},
		{3, 3, 1},
		{3, 2, 0},
		{3, 1, -1},
		{3, 0, -2},
		{3, 4, 1},
		{5, 5, 2},
		{5, 4, 1},
		{5, 3, 0},
		{5, 2, -1},
		{5, 6, 2},
	} {
		require.Equal(t, c.want, ringOf(c.rf, cluster(2, zones[:c.zones]...)...).MaxUnavailableZones(), "%+v", c)
	}
}

// TestReadAndWriteQuorumsIntersect checks that every write quorum has more zones than a query may
// skip.
func TestReadAndWriteQuorumsIntersect(t *testing.T) {
	names := []string{"a", "b", "c", "d", "e", "f"}
	for rf := 1; rf <= 5; rf++ {
		for n := rf; n <= 6; n += 2 {
			r := ringOf(rf, cluster(1, names[:n]...)...)
			for p := range 12 {
				slots := r.Placement("t", 0).Replicas(uint16(p * 5000)).Members
				for stored := range 1 << len(slots) {
					has := map[string]bool{}
					for i, slot := range slots {
						if stored&(1<<i) != 0 {
							has[r.Ingesters()[slot].Zone] = true
						}
					}
					if len(has) < r.Quorum() {
						continue
					}
					require.Greater(t, len(has), r.MaxUnavailableZones(), "rf %d, %d zones", rf, n)
				}
			}
		}
	}
}

// TestLostDisk checks that a zone with a lost disk is incomplete for earlier times until the other
// zones have shipped past the loss plus the out-of-order window.
func TestLostDisk(t *testing.T) {
	lost, id := ms(start), "ingester-a-1"
	members := change(t, cluster(2, "a", "b", "c"), id, func(m *Member) { m.LostBefore, m.ShippedUpTo = lost, 0 })
	completeFrom := func(members []Member) int64 {
		zones := ringOf(3, members...).ReadZones()
		require.Equal(t, "a", zones[0].Name)
		for _, z := range zones[1:] {
			require.Equal(t, int64(math.MinInt64), z.CompleteFrom)
		}
		return zones[0].CompleteFrom
	}
	require.Equal(t, lost, completeFrom(members))

	shipped := append([]Member(nil), members...)
	for i := range shipped {
		if shipped[i].Zone != "a" {
			shipped[i].ShippedUpTo = ms(start.Add(3 * time.Hour))
		}
	}
	require.Equal(t, int64(math.MinInt64), completeFrom(shipped),
		"the upload progress of the affected zone must not matter")
	r := ringOf(3, shipped...)
	m, _ := r.Get(id)
	require.True(t, r.LossCleared(m))

	for name, f := range map[string]func(*Member){
		"one is behind":                  func(m *Member) { m.ShippedUpTo-- },
		"one is behind and dead":         func(m *Member) { m.ShippedUpTo--; m.Seen = 0 },
		"one is behind and drains":       func(m *Member) { m.ShippedUpTo--; m.State = ReadOnly },
		"one is behind and starts again": func(m *Member) { m.ShippedUpTo--; m.State = Joining },
	} {
		require.Equal(t, lost, completeFrom(change(t, shipped, "ingester-c-0", f)), name)
	}
	require.Equal(t, int64(math.MinInt64), completeFrom(change(t, shipped, "ingester-c-0", func(m *Member) {
		m.ShippedUpTo, m.State, m.Fresh = 0, Joining, true
	})), "an ingester that never held samples must not block clearing")

	// If two zones have lost a disk, neither loss is cleared.
	two := change(t, shipped, "ingester-b-0", func(m *Member) { m.LostBefore = 1 })
	zones := ringOf(3, two...).ReadZones()
	require.Equal(t, lost, zones[0].CompleteFrom)
	require.Equal(t, int64(1), zones[1].CompleteFrom)

	// A loss is not cleared with a single replica, or if a zone is unknown.
	alone := change(t, cluster(2, "a"), id, func(m *Member) { m.LostBefore = lost })
	require.Equal(t, lost, ringOf(1, alone...).ReadZones()[0].CompleteFrom)
	require.Equal(t, lost, ringOf(3, shipped[:4]...).ReadZones()[0].CompleteFrom)

	// The loss still counts after the ingester has left.
	gone := change(t, members, id, func(m *Member) { m.State = Left })
	require.Equal(t, lost, completeFrom(gone))
	require.Equal(t, int64(math.MinInt64), completeFrom(change(t, shipped, id, func(m *Member) { m.State = Left })))
	gone = change(t, cluster(1, "a", "b", "c"), "ingester-b-0", func(m *Member) { m.LostBefore, m.State = lost, Left })
	zone, ok := readZone(ringOf(3, gone...).ReadZones(), "b")
	require.True(t, ok)
	require.Empty(t, zone.Members)
	require.Equal(t, lost, zone.CompleteFrom)
	require.Equal(t, 1, ringOf(3, gone...).MaxUnavailableZones())
	gone = change(t, shipped, "ingester-b-1", func(m *Member) { m.LostBefore, m.State = lost, Left })
	require.Equal(t, lost, ringOf(3, gone...).ReadZones()[0].CompleteFrom,
		"the loss of a LEFT ingester must block clearing in other zones")

	// A wiped ingester that is still joining is not queried, but its loss counts.
	wiped := change(t, cluster(1, "a", "b", "c"), "ingester-a-0", func(m *Member) {
		m.LostBefore, m.State, m.Fresh, m.ShippedUpTo = lost, Joining, true, 0
	})
	zone, ok = readZone(ringOf(3, wiped...).ReadZones(), "a")
	require.True(t, ok)
	require.Empty(t, zone.Members)
	require.Equal(t, lost, zone.CompleteFrom)
}

func TestFloor(t *testing.T) {
	members := cluster(1, "a", "b", "c")
	require.Equal(t, int64(math.MinInt64), ringOf(3, members...).Floor(start))
	left := ingester("a", 1)
	left.State, left.Floor = Left, ms(start.Add(-time.Hour))
	entries := append(entriesOf(append(members, left)),
		ForgetEntry(Tombstone{ID: "x", Epoch: 1, Floor: ms(start.Add(-2 * time.Hour))}))
	r := New(Config{}, entries, start)
	require.Equal(t, left.Floor, r.Floor(start))
	require.Equal(t, left.Floor, r.Floor(start.Add(12*time.Hour)))
	require.Equal(t, int64(math.MinInt64), r.Floor(start.Add(12*time.Hour+time.Second)))
	forgotten := New(Config{}, entries[len(entries)-1:], start)
	require.Equal(t, ms(start.Add(-2*time.Hour)), forgotten.Floor(start))
}

// TestFloorPersistsAfterRejoin checks that the floor still applies after an ingester that left, was
// forgotten or lost a disk has rejoined.
func TestFloorPersistsAfterRejoin(t *testing.T) {
	members, floor := cluster(1, "a", "b", "c"), ms(start.Add(-time.Hour))
	back := change(t, members, "ingester-a-0", func(m *Member) { m.State, m.Fresh, m.Floor = Joining, true, floor })
	require.Equal(t, floor, ringOf(3, back...).Floor(start))

	lost := change(t, members, "ingester-a-0", func(m *Member) { m.LostBefore, m.ShippedUpTo = floor, 0 })
	for i := range lost {
		lost[i].ShippedUpTo = 0
	}
	require.Equal(t, int64(math.MinInt64), ringOf(3, lost...).Floor(start),
		"no floor applies while queries skip the zone")
	for i := range lost {
		lost[i].ShippedUpTo = ms(start.Add(2 * time.Hour))
	}
	require.Equal(t, floor, ringOf(3, lost...).Floor(start),
		"the floor must cover the loss once queries use the zone again")
}

// readZone returns the zone with the given name.
func readZone(zones []Zone, name string) (Zone, bool) {
	i := slices.IndexFunc(zones, func(z Zone) bool { return z.Name == name })
	if i < 0 {
		return Zone{}, false
	}
	return zones[i], true
}

func TestHoldsOnlyLoss(t *testing.T) {
	lose := func(m *Member) { m.LostBefore = ms(start) }
	healthy := cluster(2, "a", "b", "c")
	oneLoss := change(t, healthy, "ingester-a-1", lose)
	for name, c := range map[string]struct {
		members []Member
		want    []string
	}{
		"no loss":   {healthy, nil},
		"one loss":  {oneLoss, []string{"ingester-a-1"}},
		"two zones": {change(t, oneLoss, "ingester-b-0", lose), nil},
		"the ingester has left": {
			change(t, oneLoss, "ingester-a-1", func(m *Member) { m.State = Left }), []string{"ingester-a-0"},
		},
		"the other zones have uploaded the samples": {
			change(t, healthy, "ingester-a-1", func(m *Member) { m.LostBefore = ms(start.Add(-24 * time.Hour)) }), nil,
		},
	} {
		var got []string
		for _, m := range c.members {
			if ringOf(3, c.members...).HoldsOnlyLoss(m.ID) {
				got = append(got, m.ID)
			}
		}
		require.Equal(t, c.want, got, name)
	}
}
