package leaf

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/test/cputime"
)

// counterBatch returns a batch of counters with six hours of samples. Each timestamp is late by up
// to jitter milliseconds.
func counterBatch(b *testing.B, series int, jitter int64) *batch {
	r, all := rand.New(rand.NewPCG(1, 2)), &batch{}
	for range series {
		at, v := begin+r.Int64N(scrape), 1e6
		for at < begin+6*hour {
			meta := chunks.Meta{Chunk: chunkenc.NewXORChunk(), MinTime: math.MaxInt64}
			app, err := meta.Chunk.Appender()
			require.NoError(b, err)
			for range 120 {
				meta.MaxTime = at + r.Int64N(jitter+1)
				meta.MinTime = min(meta.MinTime, meta.MaxTime)
				app.Append(0, meta.MaxTime, v)
				at += scrape
				v += float64(r.IntN(1000))
			}
			all.runs = append(all.runs, samplemerge.Run{Meta: meta})
		}
		all.labels, all.ends = append(all.labels, labels.EmptyLabels()), append(all.ends, len(all.runs))
	}
	return all
}

// BenchmarkEvaluator measures decoding and evaluation, without the listing of series. There is one
// sample per step. With jitter, the samples have other positions in every window.
func BenchmarkEvaluator(b *testing.B) {
	const series = 50
	for _, jitter := range []int64{0, 200} {
		counters := counterBatch(b, series, jitter)
		for _, text := range []string{"x", "rate(x[5m])", "irate(x[5m])"} {
			b.Run(fmt.Sprintf("%s/jitter=%dms", text, jitter), func(b *testing.B) {
				l := onlyLeaf(b, testQuery{text: "sum(" + text + ")", start: begin, end: begin + 6*hour, step: scrape})
				counters.rows = make([]float64, series*l.grid.Steps())
				e := newEvaluator(b.Context(), l, math.MinInt64)
				before := cputime.Used()
				for b.Loop() {
					e.evaluate(counters)
				}
				require.NoError(b, counters.err)
				b.ReportMetric(float64(cputime.Used()-before)/float64(b.N*len(counters.rows)), "cpu-ns/step")
			})
		}
	}
}
