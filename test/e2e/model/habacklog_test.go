package model

import (
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// pairPrefix starts the value of the label i for the series of an HA pair. The label cluster has the same value.
const pairPrefix = "pair-"

// writeHABacklog sends the backlogs of a new HA pair whose leader has missed some scrapes. The standby scrapes
// 7 seconds after the leader. It must fill the gap, except for the 15 seconds that end the leader's lease.
func (w *world) writeHABacklog() {
	const interval, scrapes = 15_000, 40
	series := seriesID{"a", fmt.Sprint(pairPrefix, w.batches)}
	w.batches++
	start := pick(w, w.recent, w.past+24*hour-5*minute)
	gapStart := 1 + w.rnd.IntN(10)
	gapEnd := gapStart + 1 + w.rnd.IntN(scrapes-12)

	var leader, standby []sample
	for n := range int64(scrapes) {
		leader = append(leader, sample{series: series, t: start + n*interval, v: float64(2 * n)})
		standby = append(standby, sample{series: series, t: start + n*interval + 7000, v: float64(2*n + 1)})
	}
	before, after := leader[:gapStart], leader[gapEnd:]
	if w.rnd.IntN(2) == 0 {
		w.writeAsReplica("leader", slices.Concat(before, after))
	} else {
		w.writeAsReplica("leader", before)
		w.writeAsReplica("leader", after)
	}
	if w.rnd.IntN(3) == 0 {
		w.stop()
		w.start()
	}
	for part := range slices.Chunk(standby, pick(w, 3, scrapes)) {
		w.writeAsReplica("standby", part)
	}
	w.ledger.Acknowledge(slices.Concat(before, standby[gapStart:gapEnd], after)...)
}

// writeAsReplica sends the float samples of one series.
func (w *world) writeAsReplica(replica string, samples []sample) {
	lset := labels.NewBuilder(samples[0].series.labels()).Set("__replica__", replica).Labels()
	series := prompb.TimeSeries{Labels: prompb.FromLabels(lset, nil)}
	for _, s := range samples {
		series.Samples = append(series.Samples, prompb.Sample{Timestamp: s.t, Value: s.v})
	}
	body, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{series}}).Marshal()
	require.NoError(w, err)
	w.retry(func() (client.Response, error) { return w.client.Push(w.t.Context(), client.V1, body) })
}
