package ingester

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/ingester/writers"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// writersLogInterval is the minimum time between two log lines about a tenant's series with several writers.
const writersLogInterval = 5 * time.Minute

// writerWatch connects a TSDB to its writers.Detector, and reports the results. All methods except count
// and readLabels require appender.mu.
type writerWatch struct {
	inst     *tsdbInstance
	detector *writers.Detector
	builder  labels.ScratchBuilder
	loggedAt time.Time
	series   atomic.Int64  // result of the last push
	expiry   atomic.Int64  // Unix time at which that result is outdated
	example  atomic.Uint64 // reference of an affected series
}

func newWriterWatch(inst *tsdbInstance) *writerWatch {
	w := &writerWatch{inst: inst}
	w.detector = writers.New(w, inst.tenant.ing.opts.Accounts, inst.tenant.id)
	return w
}

// observe examines a batch after it was appended. Rule results are skipped, because their names do not
// indicate their type.
func (w *writerWatch) observe(b *ingesterapi.Batch, r *ingesterapi.PushResult) {
	if b.InOrderOnly {
		return
	}
	t := w.inst.tenant
	now := t.ing.now()
	w.detector.Observe(b, r.Refs, now)
	series, example := w.detector.Found()
	w.series.Store(int64(series))
	w.example.Store(example)
	w.expiry.Store(w.detector.Expiry().Unix())
	if series > 0 && now.Sub(w.loggedAt).Abs() >= writersLogInterval {
		w.loggedAt = now
		t.ing.log.Warn("series have several writers", "tenant", t.id, "series", series,
			"example", fmt.Sprintf("%.500s", w.Labels(example)),
			"fix", "give each writer its own instance label or service.instance.id")
	}
}

// count returns the number of series that currently have several writers.
func (w *writerWatch) count() int64 {
	if w.inst.tenant.ing.now().Unix() >= w.expiry.Load() {
		return 0
	}
	return w.series.Load()
}

// NumSeries implements writers.Head.
func (w *writerWatch) NumSeries() int { return int(w.inst.db.Head().NumSeries()) }

// MinTime implements origins.Head.
func (w *writerWatch) MinTime() int64 { return w.inst.db.Head().MinTime() }

// MetricName implements writers.Head. It hides the name of deltas, which may decrease although they end in _total.
func (w *writerWatch) MetricName(ref uint64) string {
	if lset := w.Labels(ref); !delta.Is(lset) {
		return lset.Get(model.MetricNameLabel)
	}
	return ""
}

// Labels returns the labels of a series. They are empty if the series has left the head.
func (w *writerWatch) Labels(ref uint64) labels.Labels { return w.readLabels(ref, &w.builder) }

func (w *writerWatch) readLabels(ref uint64, builder *labels.ScratchBuilder) labels.Labels {
	index, err := w.inst.db.Head().Index()
	if err == nil {
		err = errors.Join(index.Series(storage.SeriesRef(ref), builder, nil), index.Close())
	}
	if err == nil {
		return builder.Labels()
	}
	if t := w.inst.tenant; !errors.Is(err, storage.ErrNotFound) {
		t.ing.log.Error("reading the labels of a series failed", "tenant", t.id, "err", err)
	}
	return labels.EmptyLabels()
}
