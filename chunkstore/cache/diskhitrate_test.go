package cache

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// traceLoad describes a simulated query workload for measuring hit rates.
type traceLoad struct {
	name string
	// hot is the size of the data that dashboards read, as a fraction of the cache size.
	hot float64
	// passes is the number of consecutive times that a long-range report reads each of its extents.
	passes int
}

var traceLoads = []traceLoad{
	{"hot=25%/report=no", 0.25, 0},
	{"hot=25%/report=year", 0.25, 1},
	{"hot=50%/report=year", 0.50, 1},
	{"hot=80%/report=year", 0.80, 1},
	{"hot=50%/report=twice", 0.50, 2},
	{"hot=120%/report=year", 1.20, 1},
}

// replay calls read for each extent that the workload reads in the given number of minutes. cached
// is the cache size in extents.
//
// Forty dashboards refresh every 1 to 10 minutes, and 1% of their data is replaced every other
// minute. Ad hoc queries over the last month add a tenth as many reads. The report reads ten times
// the cache size.
func (l traceLoad) replay(cached, minutes int, read func(object string, extent int, dashboard bool)) {
	rnd := rand.New(rand.NewPCG(18, 1))
	const dashboards = 40
	size, perMinute := int(l.hot*float64(cached)/dashboards), 10*cached/minutes
	var from [dashboards]int
	for minute := range minutes {
		for d := range from {
			if minute%(1+d%10) != 0 {
				continue
			}
			from[d] += (size + 99) / 100 * (minute % 2)
			for i := range size {
				read(fmt.Sprint("dashboard ", d), from[d]+i, true)
			}
			for range size / 10 {
				read("month", int(float64(4*cached)*rnd.Float64()*rnd.Float64()), false)
			}
		}
		for range l.passes {
			for i := range perMinute {
				read("year", minute*perMinute+i, false)
			}
		}
	}
}

// hitRate replays the workload against a disk cache. It returns the hit rates of dashboard reads
// and of all reads.
func (l traceLoad) hitRate(t testing.TB, cached, minutes int) (dashboards, all float64) {
	d := mustOpen(t, t.TempDir(), int64(cached)*maxExtentBytes, largeVolume())
	buf := make([]byte, maxExtentBytes)
	var hits, reads [2]float64
	l.replay(cached, minutes, func(object string, extent int, dashboard bool) {
		class, obj, off := 0, Object{object, 1 << 40}, int64(extent)*maxExtentBytes
		if dashboard {
			class = 1
		}
		reads[class]++
		if len(readDisk(d, obj, off, buf)) == 0 {
			hits[class]++
		} else {
			d.Write(obj, off, buf, func() {})
		}
	})
	return hits[1] / reads[1], (hits[0] + hits[1]) / (reads[0] + reads[1])
}

// TestDiskHitRate checks that a report over one year does not evict the data that dashboards read.
func TestDiskHitRate(t *testing.T) {
	dashboards, all := traceLoads[2].hitRate(t, 512, 200)
	t.Logf("dashboards %.3f, all %.3f", dashboards, all)
	require.Greater(t, dashboards, 0.9)
}

// BenchmarkDiskHitRate measures the design in docs/concepts/caching.md#disk-cache. Run it with -benchtime=1x.
func BenchmarkDiskHitRate(b *testing.B) {
	for _, l := range traceLoads {
		b.Run(l.name, func(b *testing.B) {
			for b.Loop() {
				dashboards, all := l.hitRate(b, 2048, 600)
				b.ReportMetric(100*dashboards, "dashboards-%")
				b.ReportMetric(100*all, "all-%")
			}
		})
	}
}
