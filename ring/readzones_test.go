package ring

import (
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

// TestReadZonesMembers checks that queries read every ingester, dead or alive, that may hold
// samples that are not in the bucket.
func TestReadZonesMembers(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Member)
		want   bool
	}{
		"active":           {func(*Member) {}, true},
		"dead":             {func(m *Member) { m.Seen = 0 }, true},
		"draining":         {func(m *Member) { m.State = ReadOnly }, true},
		"leaving":          {func(m *Member) { m.State = Leaving }, true},
		"restarting":       {func(m *Member) { m.State = Joining }, true},
		"unknown state":    {func(m *Member) { m.State = Unknown }, true},
		"first start":      {func(m *Member) { m.State, m.Fresh = Joining, true }, false},
		"left":             {func(m *Member) { m.State = Left }, false},
		"not an ingester":  {func(m *Member) { m.Roles = []Role{RoleQuerier} }, false},
		"fresh and active": {func(m *Member) { m.Fresh = true }, true},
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

// TestMaxUnavailableZones checks that a query may skip quorum-1 zones, and that unknown zones count
// as skipped. A complete result also needs a quorum of zones.
func TestMaxUnavailableZones(t *testing.T) {
	zones := []string{"a", "b", "c", "d", "e", "f"}
	for _, c := range []struct{ rf, zones, want int }{
		{1, 1, 0},
		{1, 3, 0},
		{1, 0, -1},
		{2, 2, 0},
		{2, 1, -1},
		{2, 0, -2},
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

func TestFloor(t *testing.T) {
	require.Equal(t, int64(math.MinInt64), ringOf(3).Floor())
	require.EqualValues(t, 5, New(Config{}, &record.Record{Factor: 3, Floor: 5}, nil, start).Floor())
}

func TestRingNeedsOpenRecord(t *testing.T) {
	entries := entriesOf(cluster(1, "a", "b", "c"))
	migrating := recordOf(Config{}, entries)
	migrating.Phase = record.Migrating
	for _, rec := range []*record.Record{nil, migrating} {
		r := New(Config{}, rec, entries, start)
		require.Empty(t, r.ReadZones())
		require.Negative(t, r.MaxUnavailableZones())
		require.Error(t, r.Placement("t", 0).Replicas(0).Err)
	}
}

func TestZoneGaps(t *testing.T) {
	const first, second = "ingester-a-0", "ingester-a-1"
	for name, c := range map[string]struct {
		change       func(d []record.Disk)
		gaps, holder string
	}{
		"no loss":     {func([]record.Disk) {}, "", ""},
		"unproven":    {func(d []record.Disk) { d[1].Unproven = true }, "a", second},
		"two zones":   {func(d []record.Disk) { d[1].Unproven, d[2].Unproven = true, true }, "ab", ""},
		"abandoned":   {func(d []record.Disk) { d[1].Retired, d[1].Abandoned = 1, 1 }, "a", first},
		"replaced":    {func(d []record.Disk) { d[1].Retired, d[1].StorageID = 1, "old" }, "a", first},
		"leaving":     {func(d []record.Disk) { d[1].Retired = 1 }, "", ""},
		"all leaving": {func(d []record.Disk) { d[0].Retired, d[1].Retired = 1, 1 }, "a", first + second},
	} {
		entries := entriesOf(cluster(2, "a", "b", "c"))
		rec := recordOf(Config{}, entries)
		c.change(rec.Disks)
		r := New(Config{}, rec, entries, start)

		var gaps, holders []string
		for _, z := range r.ReadZones() {
			if z.Gap != "" {
				gaps = append(gaps, z.Name)
			}
		}
		for _, e := range entries {
			if r.HoldsOnlyGap(e.ID()) {
				holders = append(holders, e.ID())
			}
		}
		require.Equal(t, c.gaps, strings.Join(gaps, ""), name)
		require.Equal(t, c.holder, strings.Join(holders, ""), name)
	}
}
