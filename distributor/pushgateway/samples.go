package pushgateway

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

const (
	// pushTimeMetric holds the time of a group's last complete push.
	pushTimeMetric = "push_time_seconds"
	// checkpointMetric is one series per tenant. It gets a sample after each complete repetition.
	checkpointMetric = "push_repetition_time_seconds"

	// recentRange is the age up to which a checkpoint is current. Reading that range is cheap, and it
	// does not need the bucket.
	recentRange = 10 * time.Minute
	// maxOutage is the longest interruption of the repetition after which the values return.
	maxOutage = 7 * 24 * time.Hour
	// batchSize is the number of samples per write. It keeps a write far below max_request_bytes.
	batchSize = 500
)

// sample is the latest sample of a series. For a histogram, V is the sum, so that V identifies a stale
// marker of any type.
type sample = remotewrite.Sample

func nameOf(s sample) string { return s.Labels.Get(labels.MetricName) }

func staleMarker(s sample) sample {
	return sample{Labels: s.Labels, V: math.Float64frombits(value.StaleNaN)}
}

// sampleBytes estimates the memory of a loaded sample.
func sampleBytes(s sample) int64 {
	bytes := seriesBytes + int64(s.Labels.ByteSize())
	if s.FH != nil {
		bytes += int64(s.FH.Size())
	}
	return bytes
}

// collector receives the samples of a read. It must limit their memory, because remote write can give
// the labels of a group to any number of series.
type collector interface {
	// reset drops the collected samples. It is called before each attempt to read.
	reset()
	add(s sample) error
}

// latest passes to c the latest sample of each matching series that has a value at or after mint. That
// sample can be a stale marker. It can also be in the future, because clocks differ.
//
// A push time is returned even if it has only stale markers, because a push must be later than the
// DELETE that wrote them.
func (g *Gateway) latest(ctx context.Context, tenantID string, mint int64, m *labels.Matcher, c collector) error {
	maxt := time.Now().Add(tenant.MaxFutureTolerance).UnixMilli()
	err := g.scan(ctx, tenantID, mint, maxt, m, func(set storage.SeriesSet) error {
		c.reset()
		var it chunkenc.Iterator
		for set.Next() {
			s, wanted := sample{Labels: set.At().Labels().Copy()}, false
			it = set.At().Iterator(it)
			for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
				if s.FH = nil; kind == chunkenc.ValFloat {
					s.T, s.V = it.At()
				} else {
					s.T, s.FH = it.AtFloatHistogram(nil)
					s.V = s.FH.Sum
				}
				wanted = wanted || !value.IsStaleNaN(s.V) || nameOf(s) == pushTimeMetric
			}
			if it.Err() != nil {
				return it.Err()
			}
			if !wanted {
				continue
			}
			if err := c.add(s); err != nil {
				return err
			}
		}
		return set.Err()
	})
	return errkind.Transient(err)
}

// readPushed collects the latest samples of the pushed series that match. It reads from the tenant's
// checkpoint on, so the result is complete even if the repetition was interrupted.
func (g *Gateway) readPushed(ctx context.Context, tenantID string, m *labels.Matcher, c collector) error {
	from, err := g.checkpoint(ctx, tenantID)
	if err != nil {
		return err
	}
	return g.latest(ctx, tenantID, from, m, c)
}

// checkpointFinder is the collector that finds the time of the checkpoint. The time is 0 if there is none.
type checkpointFinder struct{ t int64 }

func (f *checkpointFinder) reset() { f.t = 0 }

func (f *checkpointFinder) add(s sample) error {
	// A series with further labels is not a checkpoint. For example, it was federated from another server.
	if s.Labels.Len() == 1 {
		f.t = s.T
	}
	return nil
}

// checkpoint returns the time of a complete repetition, or the start of maxOutage if there was none
// since then. An older checkpoint than the latest is also correct, but makes reads more expensive.
func (g *Gateway) checkpoint(ctx context.Context, tenantID string) (int64, error) {
	state := g.state(tenantID)
	now, known := time.Now(), state.checkpoint.Load()
	byName := labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, checkpointMetric)
	var mint int64
	for _, age := range []time.Duration{recentRange, maxOutage} {
		if mint = now.Add(-age).UnixMilli(); known >= mint {
			return known, nil
		}
		var found checkpointFinder
		if err := g.latest(ctx, tenantID, mint, byName, &found); err != nil {
			return 0, err
		}
		if found.t != 0 {
			state.checkpoint.Store(found.t)
			return found.t, nil
		}
	}
	return mint, nil
}

// write stores the samples with the timestamp t, in the same way as rule results. It is not an error
// if a series has a newer sample, which means that a later push has overtaken the write. If samples are
// discarded, write still stores the others.
//
// A sample that is newer than t is written again with its own timestamp. It may come from a failed push
// and be on only one replica. Skipping it could leave a quorum without a sample since the checkpoint.
//
// If the tenant exceeds its rate limit, write calls wait and then continues.
func (g *Gateway) write(
	ctx context.Context, tenantID string, t int64, samples []sample, wait func(context.Context, time.Duration) error,
) (discarded error) {
	for i := range samples {
		samples[i].T = max(samples[i].T, t)
	}

	writer := ruleresults.New(g.distributor)
	for batch := range slices.Chunk(samples, batchSize) {
		err := writer.Write(ctx, tenantID, batch)
		for errkind.Of(err) == errkind.Limited && wait(ctx, errkind.RetryAfter(err)) == nil {
			err = writer.Write(ctx, tenantID, batch)
		}
		if errkind.Of(err).Retry() {
			return err
		}
		if err != nil && !errors.Is(err, storage.ErrOutOfOrderSample) {
			discarded = err
		}
	}
	return discarded
}

// timeSample returns a sample of the named metric whose value is the time t, converted from
// milliseconds to seconds.
func timeSample(name string, t int64) sample {
	return sample{Labels: labels.FromStrings(labels.MetricName, name), V: float64(t) / 1000}
}
