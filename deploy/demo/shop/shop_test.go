package shop

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

// TestRequestsAreIndependentOfRangeSplit checks that generating a time range in parts gives the
// same samples as generating it at once. It also checks that counters never decrease.
func TestRequestsAreIndependentOfRangeSplit(t *testing.T) {
	begin := time.Unix(1_800_000_000, 0)
	d := Scenario{Begin: begin, IncidentStart: begin.Add(time.Hour)}
	read := func(tenant string, edges ...time.Duration) map[string][]prompb.Sample {
		all := map[string][]prompb.Sample{}
		for i := range edges[1:] {
			requests, err := d.Requests(tenant, begin.Add(edges[i]), begin.Add(edges[i+1]), 15*time.Second)
			require.NoError(t, err)
			for _, raw := range requests {
				var r prompb.WriteRequest
				require.NoError(t, r.Unmarshal(raw))
				for _, ts := range r.Timeseries {
					key := ""
					for _, l := range ts.Labels {
						key += l.Name + "=" + l.Value + ","
					}
					all[key] = append(all[key], ts.Samples...)
				}
			}
		}
		return all
	}
	for tenant, series := range map[string][2]int{Shop: {306, 306}, Games: {400, 800}} {
		whole := read(tenant, 0, 2*time.Hour)
		require.True(t, reflect.DeepEqual(whole,
			read(tenant, 0, 7*time.Minute, 7*time.Minute+time.Second, 65*time.Minute, 2*time.Hour)))
		got := [2]int{len(read(tenant, 0, time.Hour)), len(whole)}
		require.Equal(t, series, got)
	}
	for name, samples := range read(Shop, 0, 2*time.Hour) {
		require.Len(t, samples, 480)
		if !strings.HasPrefix(name, "__name__=http") {
			continue
		}
		for i := range samples[1:] {
			require.GreaterOrEqual(t, samples[i+1].Value, samples[i].Value, name)
		}
	}
}
