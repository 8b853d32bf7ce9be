package model

import (
	"fmt"
	"strings"

	"github.com/duramendb/duramen/test/e2e/client"
)

// churn writes short-lived series in the last 50 minutes. So many series end at the start of that time that the
// ingester compacts its head early. The ledger has the series that live across the cut.
func (w *world) churn() {
	const endedSeries, scrapes = 2100, 10
	start := client.Now() - 50*minute
	var ended strings.Builder
	for n := range endedSeries {
		fmt.Fprintf(&ended, "ended{n=\"%d\"} 1 %d\n", n, start)
	}
	w.post("/api/v1/import/prometheus", ended.String())

	life := 1 + w.rnd.Int64N(scrapes)
	for k := range int64(scrapes + 1) {
		var samples []sample
		for slot, metric := range []string{"a", "b", "h"} {
			pod := fmt.Sprint("pod-", w.batches, "-", (k+int64(slot))/life)
			samples = append(samples, sample{series: seriesID{metric, pod}, t: start + k*5*minute, v: float64(k + 1)})
		}
		w.write(samples)
	}
	w.batches++

	if w.wroteCurrent { // The head may start after the cut.
		return
	}
	w.wroteCurrent = true
	w.until(func() error {
		series, err := w.client.Metric(w.t.Context(), "duramen_ingester_memory_series")
		if err == nil && series >= endedSeries {
			err = fmt.Errorf("%v series are in memory", series)
		}
		return err
	})
}
