package lifecycle

import (
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
)

// point identifies a sample by its series number and its timestamp in milliseconds.
type point struct {
	series int
	t      int64
}

// value returns the value of the sample in the series of seriesLabels.
func (p point) value() float64 { return float64(p.t%1_000_003)*16 + float64(p.series) }

// verify checks the result of a query for [mint, maxt], which has the values as IEEE 754 bits.
func (w *testEnv) verify(got map[point]uint64, required []point, mint, maxt int64) error {
	for p, bits := range got {
		if bits != math.Float64bits(p.value()) || p.t < mint || p.t > maxt {
			return fmt.Errorf("the sample %+v has a wrong value, or is not in [%d, %d]", p, mint, maxt)
		}
	}
	return w.written.Check(slices.Collect(maps.Keys(got)), required)
}

const seriesLabel = "series"

func seriesLabels(series int) labels.Labels {
	return labels.FromStrings(labels.MetricName, "life", seriesLabel, fmt.Sprint(series))
}
