package month

import (
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// resource is a quantity that is measured each day, as the sum of all nodes.
type resource struct {
	name string
	// allowance is the growth that is accepted in addition to a tenth.
	allowance float64
}

const mib = 1 << 20

func resources() []resource {
	return []resource{
		{"heap MiB", 0},
		{"RSS MiB", 60},
		{"goroutines", 15},
		{"descriptors", 15},
		{"disk MiB", 6},
		{"local files", 15},
		{"requests", 0},
		{"lasting objects", 15},
	}
}

// usageTable holds one row per day. A row maps the name of a resource or of a kind of lasting objects to its value.
type usageTable struct {
	*site
	rows     []map[string]float64
	counters map[int]float64 // last value of the bucket request counter, by process ID
	unlisted map[string]bool // keys of the unlisted objects in the last row
}

// variablePart matches the parts of an object's key that differ among objects of one kind.
var variablePart = regexp.MustCompile(`[0-9A-Z]{26}|[0-9a-f-]{16,}|\d+`)

func (u *usageTable) addRow() {
	// The inputs of a compaction stay in the bucket for some hours, so the number of unlisted objects depends on the
	// moment of the measurement. Only a lasting object, which was also unlisted a day earlier, can be a leak.
	row := map[string]float64{}
	unlisted, listed := u.unlistedObjects()
	for key := range unlisted {
		if u.unlisted[key] {
			row[variablePart.ReplaceAllString(key, "*")]++
			row["lasting objects"]++
		}
	}
	u.unlisted = unlisted

	counters := map[int]float64{}
	for _, n := range u.Nodes {
		c := u.client(n, operator)
		metric := func(name string) float64 {
			value, err := c.Metric(u.t.Context(), name)
			require.NoError(u.t, err)
			return value
		}
		row["heap MiB"] += u.liveHeap(c) / mib
		row["RSS MiB"] += metric("process_resident_memory_bytes") / mib
		row["goroutines"] += metric("go_goroutines")
		row["descriptors"] += metric("process_open_fds")
		counters[n.PID()] = metric("duramen_bucket_operations_total")
		row["requests"] += counters[n.PID()] - u.counters[n.PID()]
		walk(n.Data(), func(_ string, info fs.FileInfo) {
			row["disk MiB"] += float64(info.Size()) / mib
			row["local files"]++
		})
	}
	u.rows, u.counters = append(u.rows, row), counters

	line := fmt.Sprintf("day %2d:", len(u.rows))
	for _, r := range resources() {
		line += fmt.Sprintf(" %s %.0f,", r.name, row[r.name])
	}
	u.t.Logf("%s blocks and rollups %d, other objects %d, retries %d", line, listed, len(unlisted), u.retries)
}

// liveHeap returns the bytes that remain after a garbage collection. It collects twice, which empties the pools.
func (u *usageTable) liveHeap(c *client.Client) (live float64) {
	const path = "/debug/pprof/heap?gc=1&debug=1"
	for range 2 {
		resp := u.send(func() (client.Response, error) { return c.Get(u.t.Context(), path) })
		_, statistics, _ := strings.Cut(resp.Body, "\n# HeapAlloc = ")
		_, err := fmt.Sscan(statistics, &live)
		require.NoError(u.t, err)
	}
	return live
}

// checkGrowth compares the last five days with the five days that ended a week earlier. All of them follow
// the upgrade, and no node restarts in between.
func (u *usageTable) checkGrowth() {
	allowances := map[string]float64{}
	for kind := range u.rows[days-1] {
		allowances[kind] = 6 // Less than one object per day.
	}
	for _, r := range resources() {
		allowances[r.name] = r.allowance
	}

	for _, name := range slices.Sorted(maps.Keys(allowances)) {
		before, after := u.median(name, days-7), u.median(name, days)
		u.t.Logf("%s: from %.0f to %.0f", name, before, after)
		if after > 1.1*before+allowances[name] {
			u.t.Errorf("%s grew from %.0f to %.0f in a week", name, before, after)
		}
	}
}

// median returns the median of the five days up to lastDay.
func (u *usageTable) median(name string, lastDay int) float64 {
	var values []float64
	for _, row := range u.rows[lastDay-5 : lastDay] {
		values = append(values, row[name])
	}
	slices.Sort(values)
	return values[2]
}
