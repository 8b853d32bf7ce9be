package promql

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/tenanttest"
)

const tenantID = "promql"

// stack is a complete in-process Duramen that implements storage.Storage for the PromQL test
// scripts.
//
// Each load command of a script becomes one commit. The commit sorts the samples by time, writes
// the older half, flushes it to the bucket, and then writes the newer half. The querier's clock is
// set so that it reads the older half from blocks and the newer half from the head.
type stack struct {
	storage.SampleAndChunkQueryable // nil, because scriptEngine does not read through it

	querier         *querier.Querier
	delayed         *querier.Querier // uses delayed name removal; nil if the script does not need it
	settings        settings
	metrics         *prometheus.Registry
	totals          *totals
	t               testing.TB
	ingester        *ingester.Ingester
	ingesterService *service.Service
	write           http.Handler
	store           *bucketstore.Store
	splitTime       int64 // boundary between blocks and head, in milliseconds since the Unix epoch
	closed          bool
}

// newStack starts a stack, which adds its work to sum.
func newStack(t testing.TB, set settings, sum *totals) *stack {
	s := &stack{t: t, settings: set, metrics: prometheus.NewRegistry(), totals: sum}
	log := slog.New(slog.DiscardHandler)
	bkt := bucket.Bucket(bucket.NewInMemory())
	owner := manifest.NewOwner(bkt, time.Now, log, nil)
	values := tenant.DefaultValues()
	// Scripts load the same series again from time zero without clearing the earlier samples.
	values.OutOfOrderTimeWindow = 100 * 365 * 24 * time.Hour
	values.StartTimestamps = set.startTimestamps
	limits := tenant.StaticLimits(values)

	var icfg ingester.Config
	setDefaults(t, &icfg)
	opts := ingester.Options{Dir: t.TempDir(), InventoryDir: t.TempDir()}
	var err error
	s.ingester, err = ingester.New(icfg, opts, bkt, owner, limits, time.Now, log, nil)
	require.NoError(t, err)
	s.ingesterService = s.ingester.Service()
	require.NoError(t, s.ingesterService.Start(context.Background()))

	var scfg bucketstore.Config
	setDefaults(t, &scfg)
	scfg.DiskCache.MaxBytes = 0
	s.store, err = bucketstore.Open(scfg, bucketstore.Options{
		Dir: t.TempDir(), DirectoryCacheBytes: 64 << 20, PageCacheBytes: 128 << 20, ChunkBufferBytes: 256 << 20,
	}, countingBucket{bkt, &sum.bucketReads}, nil, limits, time.Now, log, nil)
	require.NoError(t, err)

	var qcfg querier.Config
	setDefaults(t, &qcfg)
	qcfg.EnablePromQLExperimentalFunctions = true
	qcfg.EnablePromQLExtendedRangeSelectors = true
	qcfg.EnablePromQLFillModifiers = true
	var querierOpts querier.Options
	if set.split {
		qcfg.SplitSeries, querierOpts.Peers = 1, s.startPeers(log)
	}
	s.querier, err = querier.New(qcfg, querierOpts, s.ingester, s.ingester, s.store.Reader, owner, limits, s.queryClock,
		log, s.metrics)
	require.NoError(t, err)
	if set.delayedNames != nil {
		qcfg.EnablePromQLDelayedNameRemoval = true
		s.delayed, err = querier.New(qcfg, querierOpts, s.ingester, s.ingester, s.store.Reader, owner, limits,
			s.queryClock, log, nil)
		require.NoError(t, err)
	}

	var dcfg distributor.Config
	setDefaults(t, &dcfg)
	memory := inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 2}, tenant.ClientKey,
		slog.New(slog.DiscardHandler), nil)
	d, err := distributor.New(dcfg, distributor.Options{}, s.ingester, limits, memory, log, nil)
	require.NoError(t, err)
	s.write = tenanttest.Middleware("", d.Handler())
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// countingBucket counts the range reads on a bucket.
type countingBucket struct {
	bucket.Bucket
	reads *atomic.Int64
}

func (b countingBucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	b.reads.Add(1)
	return b.Bucket.GetRange(ctx, key, off, length)
}

// queryClock returns the querier's current time. The querier reads data older than 11 hours from
// blocks, so this time places that boundary at s.splitTime.
func (s *stack) queryClock() time.Time { return time.UnixMilli(s.splitTime).Add(11 * time.Hour) }

func (s *stack) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	s.totals.add(s.t, s.metrics)
	return errors.Join(s.ingesterService.Stop(), s.store.Close())
}

// StartTime implements storage.Storage. The test scripts never call it.
func (*stack) StartTime() (int64, error) { return 0, errors.New("StartTime is not implemented") }

// Appender implements storage.Storage. The test scripts use AppenderV2 instead.
func (*stack) Appender(context.Context) storage.Appender {
	panic("BUG: scripts load through AppenderV2")
}

func (s *stack) AppenderV2(context.Context) storage.AppenderV2 { return &loadAppender{stack: s} }

// loadAppender buffers the samples of one load command until Commit.
type loadAppender struct {
	stack   *stack
	samples []bufferedSample
}

type bufferedSample struct {
	lset  labels.Labels
	st, t int64
	v     float64
	h     *histogram.Histogram
	fh    *histogram.FloatHistogram
}

func (l *loadAppender) Append(
	_ storage.SeriesRef, lset labels.Labels, st, t int64, v float64, h *histogram.Histogram,
	fh *histogram.FloatHistogram, _ storage.AOptions,
) (storage.SeriesRef, error) {
	l.samples = append(l.samples, bufferedSample{lset, st, t, v, h, fh})
	return 0, nil
}

func (*loadAppender) Rollback() error { return nil }

func (l *loadAppender) Commit() error {
	if len(l.samples) == 0 {
		return nil
	}
	slices.SortStableFunc(l.samples, func(a, b bufferedSample) int { return int(a.t - b.t) })
	if l.stack.settings.headOnly {
		return l.stack.push(l.samples)
	}
	half := len(l.samples) / 2
	for half < len(l.samples) && half > 0 && l.samples[half].t == l.samples[half-1].t {
		half++ // Keep samples with equal timestamps in the same half.
	}
	if half == len(l.samples) {
		half = len(l.samples) / 2
	}
	if err := l.stack.push(l.samples[:half]); err != nil {
		return err
	}
	if half > 0 {
		if _, err := l.stack.ingester.Flush(context.Background(), tenantID, true); err != nil {
			return fmt.Errorf("flush: %w", err)
		}
	}
	l.stack.splitTime = l.samples[half].t
	return l.stack.push(l.samples[half:])
}

// push sends samples to the distributor as one remote-write 2.0 request.
func (s *stack) push(samples []bufferedSample) error {
	if len(samples) == 0 {
		return nil
	}
	symbols := writev2.NewSymbolTable()
	var req writev2.Request
	for _, l := range samples {
		ts := writev2.TimeSeries{LabelsRefs: symbols.SymbolizeLabels(l.lset, nil)}
		switch {
		case l.fh != nil:
			ts.Histograms = []writev2.Histogram{writev2.FromFloatHistogram(l.st, l.t, l.fh)}
		case l.h != nil:
			ts.Histograms = []writev2.Histogram{writev2.FromIntHistogram(l.st, l.t, l.h)}
		default:
			ts.Samples = []writev2.Sample{{Timestamp: l.t, Value: l.v, StartTimestamp: l.st}}
		}
		req.Timeseries = append(req.Timeseries, ts)
	}
	req.Symbols = symbols.Symbols()
	body, err := req.Marshal()
	if err != nil {
		return err
	}
	r := httptest.NewRequest(http.MethodPost, "/api/v1/push", bytes.NewReader(snappy.Encode(nil, body)))
	r.Header.Set("Content-Type", "application/x-protobuf;proto=io.prometheus.write.v2.Request")
	r.Header.Set("Content-Encoding", "snappy")
	r.Header.Set(tenant.HeaderName, tenantID)
	w := httptest.NewRecorder()
	s.write.ServeHTTP(w, r)
	if w.Code/100 != 2 {
		return fmt.Errorf("remote write failed with status %d: %s", w.Code, w.Body)
	}
	return nil
}
