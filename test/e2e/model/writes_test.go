package model

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/e2e/client"
)

// generate returns samples for up to 3 hours from start. No two batches have a timestamp in common.
func (w *world) generate(start int64) (samples []sample) {
	count := 2 + w.rnd.Int64N(34)
	for _, n := range w.rnd.Perm(9)[:2+w.rnd.IntN(8)] {
		series, v := seriesID{[]string{"a", "b", "h"}[n/3], fmt.Sprint(n % 3)}, 0
		for k := range count {
			v += 1 + w.rnd.IntN(9)
			samples = append(samples, sample{series: series, t: start + k*5*minute + w.batches*1000, v: float64(v)})
		}
	}
	w.batches++
	return samples
}

// generateOld returns samples around the first midnight of the past week, so that batches often overlap.
func (w *world) generateOld() []sample { return w.generate(w.past + (18+w.rnd.Int64N(9))*hour) }

// write sends samples by remote write. Only later deletions cover them.
func (w *world) write(samples []sample) {
	var request prompb.WriteRequest
	for _, s := range toMatrix(samples) {
		series := prompb.TimeSeries{Labels: prompb.FromLabels(s.Metric, nil)}
		for _, p := range s.Floats {
			series.Samples = append(series.Samples, prompb.Sample{Timestamp: p.T, Value: p.F})
		}
		for _, p := range s.Histograms {
			series.Histograms = append(series.Histograms, prompb.FromFloatHistogram(p.T, p.H))
		}
		request.Timeseries = append(request.Timeseries, series)
	}
	body, err := request.Marshal()
	require.NoError(w, err)
	w.retry(func() (client.Response, error) { return w.client.Push(w.t.Context(), client.V1, body) })
	w.ledger.Acknowledge(samples...)
}

// createBlock writes a local block whose ULID has the given time. Only later deletions cover its samples.
func (w *world) createBlock(samples []sample, createdAt int64) (string, ulid.ULID) {
	dir, err := tsdb.CreateBlock(toSeries(samples), w.t.TempDir(), 30*day, slog.New(slog.DiscardHandler))
	require.NoError(w, err)
	meta, err := block.ReadMeta(dir)
	require.NoError(w, err)
	id := meta.ULID
	require.NoError(w, id.SetTime(ulid.Timestamp(time.UnixMilli(createdAt))))
	data, err := meta.Renamed(id).Marshal()
	require.NoError(w, err)
	require.NoError(w, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o644))
	renamed := filepath.Join(filepath.Dir(dir), id.String())
	require.NoError(w, os.Rename(dir, renamed))

	w.ledger.Acknowledge(samples...)
	return renamed, id
}

func (w *world) upload(samples []sample, createdAt int64) ulid.ULID {
	dir, id := w.createBlock(samples, createdAt)
	w.ctl(0, "blocks", "upload", "-bucket="+w.bucketURL(), dir)
	w.reloadManifest()
	return id
}

// adopt copies a block of another system into the bucket, and waits until a scan has found it.
func (w *world) adopt() {
	dir, id := w.createBlock(w.generateOld(), w.past)
	_, err := block.Upload(w.t.Context(), w.bkt, tenantID, dir, "")
	require.NoError(w, err)
	w.until(func() error {
		if !w.manifest().Knows(id) {
			return fmt.Errorf("block %s is not adopted", id)
		}
		return nil
	})
	w.reloadManifest()
}
