package lifecycle

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/testseed"
)

// rollupEnv is a cacheEnv whose tenant has weeks of samples, and a ledger of these samples.
type rollupEnv struct {
	*cacheEnv

	ledger history
	engine *promql.Engine
	oldest int64   // The time of the oldest sample.
	panels []query // Queries that are repeated after each step, so that the result cache serves them.
	// changed is a time at which the latest step changed the data.
	changed int64
	// oldestPushed is the time of the oldest sample that the ingester has received.
	oldestPushed int64
	// longChunks is true if a chunk may span more than a day. If a query reads both ends of such a chunk raw and a
	// day between them from a rollup, the chunks overlap, and the querier repeats the query without rollups.
	longChunks bool

	// The compactor may have erased the samples that were hidden during its latest run. These samples must
	// stay hidden, so the test neither cancels the deletions nor extends the retention periods of that run.
	erasedID    uint64
	longestKeep []int64 // By index in ledger.retentions. 0 means no limit.
}

func newRollupEnv(t *testing.T, seed uint64) *rollupEnv {
	w := newTestEnv(t, 3000+seed, newMemoryStore(t, seed))
	values := tenant.DefaultValues()
	values.OutOfOrderTimeWindow = 100 * 24 * time.Hour
	w.limits = tenant.StaticLimits(values)
	w.restart()

	e := &rollupEnv{
		cacheEnv: newCacheEnv(t, w, []int{0, 0, 4}[seed%3], 24*time.Hour),
		engine: promql.NewEngine(promql.EngineOpts{
			MaxSamples: 50_000_000, Timeout: time.Hour, EnableNegativeOffset: true, EnableAtModifier: true,
		}),
		oldest:       (w.nowMs()/week-2)*week - day,
		oldestPushed: math.MaxInt64,
		longestKeep:  make([]int64, 3),
		longChunks:   seed%4 == 3,
	}
	e.rollups, e.packAfter = time.Hour, time.Duration(seed%2)*time.Hour
	e.ledger.retentions = []retention{{selector: e.randomSelector()}, {selector: e.randomSelector()}, {}}

	// Most blocks cover a day. The others are like the blocks of other systems, and may span two weeks.
	for from, end := e.oldest, w.nowMs()/day*day; from < end; {
		to := min(end, from+oneOf(e, day, day, day, 2*day, 3*day+6*hour))
		e.addBlock(manifest.UploadWriter, from, to)
		from = to
	}
	e.compact()
	return e
}

func oneOf[T any](e *rollupEnv, values ...T) T { return values[e.w.rnd.IntN(len(values))] }

func (e *rollupEnv) randomSelector() selector {
	return oneOf(e, selector{"", "0"}, selector{"", "1"}, selector{"level", ""}, selector{"level", "2"},
		selector{"requests_total", ""}, selector{"latency", ""})
}

// randomTime returns a time in the past. It is usually on or next to the start of an hour, a day or a week.
func (e *rollupEnv) randomTime() int64 {
	t := e.oldest + e.w.rnd.Int64N(e.w.nowMs()-day-e.oldest)
	t -= t % oneOf(e, 1, hour, day, day, day, week)
	return max(e.oldest, t+oneOf[int64](e, -1, 0, 0, 0, 1))
}

// randomPoints returns samples in [from, to) for most series. Many of them lie on or next to a full hour.
func (e *rollupEnv) randomPoints(from, to int64) (points []point) {
	always := e.w.rnd.IntN(len(ledgerSeries))
	for series := range ledgerSeries {
		if series != always && e.w.rnd.IntN(6) == 0 {
			continue
		}
		every := oneOf(e, 6*minute, 10*minute, 20*minute, 20*minute, 3*hour)
		phase := oneOf(e, 0, 0, 1, every-1, e.w.rnd.Int64N(every))
		points = append(points, point{series, from})
		for t := from - from%every + phase; t < to; t += every {
			if t > from {
				points = append(points, point{series, t})
			}
		}
	}
	return points
}

// addBlock uploads a block for [from, to). writer is manifest.UploadWriter or manifest.IngesterWriter.
func (e *rollupEnv) addBlock(writer string, from, to int64) {
	t, points := e.w.t, e.randomPoints(from, to)
	var all []blockgen.Series
	for i, samples := range samplesOf(points) {
		if len(samples) > 0 {
			all = append(all, blockgen.Series{Labels: ledgerSeries[i], Chunks: e.encode(samples)})
		}
	}

	id := blockgen.ULID(e.w.nowMs(), e.w.rnd.Uint64())
	b, err := blockgen.Build(blockgen.Options{ULID: id, MinTime: from, MaxTime: to, SeriesIndex: true}, all)
	require.NoError(t, err)
	require.NoError(t, b.Put(t.Context(), e.w.store.bucket, tenantID))
	b.Entry.Writer = writer + "life"
	added, err := e.owner.Add(t.Context(), tenantID, b.Entry)
	require.NoError(t, err)
	require.False(t, added.Covered)
	if writer == manifest.UploadWriter {
		e.ledger.Acknowledge(points...)
	} else {
		e.ledger.AcknowledgeLate(points...)
	}
	e.w.logStep("add block from %s for [%s, %s)", writer, formatTime(from), formatTime(to))
}

// encode returns the chunks of a series. They may cross midnight.
func (e *rollupEnv) encode(samples []chunks.Sample) (encoded []blockgen.Chunk) {
	for len(samples) > 0 {
		n := slices.IndexFunc(samples, func(s chunks.Sample) bool { return s.T() >= samples[0].T()+day })
		if n < 0 || e.longChunks {
			n = len(samples)
		}
		it := storage.NewSeriesToChunkEncoder(storage.NewListSeries(labels.EmptyLabels(), samples[:n])).Iterator(nil)
		for it.Next() {
			m := it.At()
			encoded = append(encoded, blockgen.Chunk{
				MinTime: m.MinTime, MaxTime: m.MaxTime,
				Encoding: m.Chunk.Encoding(), Data: m.Chunk.Bytes(), Samples: m.Chunk.NumSamples(),
			})
		}
		require.NoError(e.w.t, it.Err())
		samples = samples[n:]
	}
	return encoded
}

// backfill adds a block like duramenctl does. It often targets the latest change, such as a deletion.
func (e *rollupEnv) backfill() {
	from := min(oneOf(e, e.randomTime(), e.changed), e.w.nowMs()-day)
	e.addBlock(manifest.UploadWriter, from, min(from+oneOf(e, 1, 2, 2*hour, day, 2*day), e.w.nowMs()))
	e.changed = from
}

// addLateBlock adds a block like an ingester that was down for days.
func (e *rollupEnv) addLateBlock() {
	e.changed = e.randomTime() / blockgen.BlockRange * blockgen.BlockRange
	e.addBlock(manifest.IngesterWriter, e.changed, e.changed+blockgen.BlockRange)
}

// push sends an hour of samples to the ingester.
func (e *rollupEnv) push(from int64) {
	var (
		b ingesterapi.Batch
		r ingesterapi.PushResult
	)
	points := e.randomPoints(from, from+hour)
	for _, p := range points {
		if s := sampleAt(p); s.h != nil {
			b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: s.t, H: s.h})
		} else {
			b.Floats = append(b.Floats, ingesterapi.Float{T: s.t, V: s.f})
		}
		b.Series = append(b.Series, ingesterapi.Series{
			Labels: ledgerSeries[p.series], FloatsEnd: len(b.Floats), HistogramsEnd: len(b.Histograms),
		})
	}
	require.NoError(e.w.t, e.w.send(&b, &r))
	require.Empty(e.w.t, r.Rejected)
	e.ledger.Acknowledge(points...)
	e.changed, e.oldestPushed = from, min(e.oldestPushed, from)
	e.w.logStep("push an hour from %s", formatTime(from))
}

// deleteRandom deletes a range whose ends are often on or next to the ends of days.
func (e *rollupEnv) deleteRandom() {
	mint := oneOf(e, e.randomTime(), e.randomTime(), e.changed/day*day, e.changed/day*day+1)
	end := mint - mint%oneOf(e, 1, day) + oneOf(e, 1, 5*hour, day, day, 2*day, week)
	e.delete(mint, max(mint, end-oneOf[int64](e, 0, 1, 1, 2)), oneOf(e, false, true))
}

// replaceDay deletes a whole day and backfills it. If the old samples are in a block of several days, the new
// rollup is built from both deleted and visible samples.
func (e *rollupEnv) replaceDay() {
	from := e.randomTime() / day * day
	e.delete(from, from+day-1, false)
	e.check()
	e.addBlock(manifest.UploadWriter, from, min(from+day, e.w.nowMs()))
	e.check()
	e.compact()
}

func (e *rollupEnv) delete(mint, maxt int64, urgent bool) {
	d := &deletion{selector: e.randomSelector(), mint: mint, maxt: min(maxt, e.w.nowMs())}
	recorded, err := e.owner.Delete(e.w.t.Context(), tenantID, manifest.Deletion{
		Selectors: []string{d.String()}, MinTime: d.mint, MaxTime: d.maxt, Urgent: urgent,
	})
	require.NoError(e.w.t, err)
	if recorded.ID > e.ledger.lastID { // Otherwise, the request repeats an earlier request.
		d.id, e.ledger.lastID = recorded.ID, recorded.ID
		e.ledger.deletions = append(e.ledger.deletions, d)
		e.ledger.Delete(d)
	}
	e.changed = oneOf(e, d.mint, d.maxt)
	e.w.logStep("deletion %d of %s in [%s, %s]", recorded.ID, d, formatTime(d.mint), formatTime(d.maxt))
}

func (e *rollupEnv) cancelDeletion() {
	n := len(e.ledger.deletions) - 1
	if n < 0 || e.ledger.deletions[n].id <= e.erasedID {
		return
	}
	d := e.ledger.deletions[n]
	require.NoError(e.w.t, e.owner.CancelDeletion(e.w.t.Context(), tenantID, d.id))
	d.canceled = true
	e.ledger.deletions, e.changed = e.ledger.deletions[:n], d.mint
	e.w.logStep("cancel deletion %d", d.id)
}

// setRetention changes the period of one retention rule, or the period of all other series.
func (e *rollupEnv) setRetention() {
	i, now := e.w.rnd.IntN(len(e.ledger.retentions)), e.w.nowMs()
	keep := now - e.randomTime()
	if i == len(e.ledger.retentions)-1 { // Leave at least one week with a rollup.
		keep = max(keep, now-e.oldest-week)
	}
	if longest := e.longestKeep[i]; longest > 0 {
		keep = min(keep, longest)
	}
	e.ledger.retentions[i].keep, e.changed = keep, max(e.oldest, now-keep)

	var list []string
	for _, r := range e.ledger.retentions {
		if e.retention = time.Duration(r.keep) * time.Millisecond; r.selector != (selector{}) {
			list = append(list, fmt.Sprintf("{match: '%s', keep: %dms}", r.selector, r.keep))
		}
	}
	e.w.logStep("retention %s, %s", e.retention, list)
	var err error
	e.rules, err = tenant.RetentionList("[" + strings.Join(list, ",") + "]").Parse(e.retention)
	require.NoError(e.w.t, err)
	e.retention = e.rules.Longest()
}

// expireAll gives all series the same retention period, and removes the retention rules.
func (e *rollupEnv) expireAll() {
	now := e.w.nowMs()
	keep := max(now-e.randomTime(), now-e.oldest-week)
	if slices.ContainsFunc(e.longestKeep, func(longest int64) bool { return longest > 0 && longest < keep }) {
		return
	}
	for i := range e.ledger.retentions {
		e.ledger.retentions[i].keep = keep
	}
	e.retention, e.rules, e.changed = time.Duration(keep)*time.Millisecond, nil, now-keep
	e.w.logStep("retention %s", e.retention)
}

func (e *rollupEnv) compact() {
	e.w.flush(true)
	status, err := e.compactor.Run(e.w.t.Context(), tenantID, true)
	require.NoError(e.w.t, err)
	require.Empty(e.w.t, status.LastError)
	e.erasedID = e.ledger.lastID
	for i, r := range e.ledger.retentions {
		e.longestKeep[i] = r.keep
	}
	m := e.owner.Known(tenantID)
	e.w.logStep("compact: %d blocks, %d packed, %d rollups", len(m.Blocks), m.Packing().Blocks, len(m.Rollups))
}

// changeFormat changes the settings for rollups and packing. The next compaction applies them.
func (e *rollupEnv) changeFormat() {
	e.rollups, e.unpack = oneOf(e, time.Hour, time.Hour, 30*time.Minute), oneOf(e, false, false, true)
	if e.packAfter = time.Hour; e.unpack {
		e.packAfter = 0
	}
	e.w.logStep("rollup interval %s, pack after %s, unpack %v", e.rollups, e.packAfter, e.unpack)
}

// shuffledSteps returns the steps of one run. Every run has the same steps, in a different order. Together,
// they advance the clock by less than manifest.RememberDeletions.
func (e *rollupEnv) shuffledSteps() []func() {
	advance := func(longest time.Duration) func() {
		return func() { e.w.advance(time.Duration(1+e.w.rnd.Int64N(int64(longest/time.Minute))) * time.Minute) }
	}
	steps := slices.Concat(
		slices.Repeat([]func(){e.backfill, e.deleteRandom}, 4),
		slices.Repeat([]func(){e.compact, e.setRetention, advance(3 * time.Hour)}, 3),
		slices.Repeat([]func(){e.addLateBlock, advance(4 * 24 * time.Hour), func() { e.push(e.w.nowMs() - hour) }}, 2),
		[]func(){
			e.cancelDeletion, e.expireAll, e.changeFormat, e.replaceDay,
			func() { e.w.flush(true) },
			func() { e.push(e.randomTime()) },
		},
	)
	e.w.rnd.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return steps
}

// TestRollupsAndCacheMatchPrometheus changes weeks of samples with backfills, late samples, deletions, retention
// and compactions. After each step, queries with and without the result cache must return the results of
// Prometheus' engine over the surviving samples.
func TestRollupsAndCacheMatchPrometheus(t *testing.T) {
	for seed := range testseed.Range(t, testseed.Count(4)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			e := newRollupEnv(t, seed)
			e.changed = e.randomTime()
			e.choosePanels()
			e.check()
			for _, step := range e.shuffledSteps() {
				step()
				e.check()
			}

			days, steps := e.daysRead(), e.counters("duramen_querier_range_steps_total")
			t.Log("days:", days, "steps:", steps)
			require.Positive(t, days[""], "no query read a rollup")
			require.Positive(t, steps["cache"], "no query used the result cache")
		})
	}
}

func formatTime(t int64) string { return time.UnixMilli(t).UTC().Format(time.RFC3339Nano) }
