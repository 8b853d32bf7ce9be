package replication

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/cputime"
)

const perBatch = 2000

func benchmarkReplicate(b *testing.B, series, each int) {
	c := newCluster(b, 3, each, "a", "b", "c")
	r := newTestReplicator(b, c, testConfig())
	for _, p := range c.peers {
		p.serve = nil
	}
	var batches []*ingesterapi.Batch
	for from := 0; from < series; from += perBatch {
		in := batch(from, perBatch, time.Now().UnixMilli())
		for i := range in.Floats {
			in.Floats[i].V = float64(i) * 1.37
		}
		var res ingesterapi.PushResult
		require.NoError(b, r.Push(b.Context(), "t", in, &res))
		byRefs(in, &res)
		batches = append(batches, in)
	}
	for _, p := range c.peers {
		p.serve = decodeAndAccept(p.incarnation)
	}
	var res ingesterapi.PushResult
	b.ReportAllocs()
	b.ResetTimer()
	begin := cputime.Used()
	for n := 0; b.Loop(); n++ {
		in := batches[n%len(batches)]
		for i := range in.Floats {
			in.Floats[i].T += 15_000
		}
		if err := r.Push(b.Context(), "t", in, &res); err != nil || len(res.Stale) > 0 {
			b.Fatal(err, len(res.Stale))
		}
	}
	n := float64(b.N) * perBatch
	b.ReportMetric(float64((cputime.Used()-begin).Nanoseconds())/n, "cpu-ns/sample")
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/n, "ns/sample")
}

// decodeAndAccept returns a serve function that encodes and decodes each subrequest, as the
// transport would, and then reports success.
func decodeAndAccept(incarnation uint64) func(
	context.Context, *ingesterapi.Batch, func(*ingesterapi.PushResult, error),
) {
	var e ingesterapi.SectionEncoder
	var section []byte
	var d ingesterapi.SectionDecoder
	var in ingesterapi.Batch
	var res ingesterapi.PushResult
	return func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		section = e.Append(section[:0], b)
		in.Series, in.Floats = in.Series[:0], in.Floats[:0]
		err := d.Decode(section, &in)
		res.Reset()
		res.TSDBEpoch, res.Floats = incarnation, len(in.Floats)
		done(&res, err)
	}
}

// The following benchmarks measure the replication of a batch of cached series to three replicas.
// The variants use one member per zone, five members per zone, and many series. The results include
// decoding the three subrequests, which takes about 10 ns per sample and replica.
func BenchmarkReplicate(b *testing.B)     { benchmarkReplicate(b, perBatch, 1) }
func BenchmarkReplicateWide(b *testing.B) { benchmarkReplicate(b, perBatch, 5) }
func BenchmarkReplicateCold(b *testing.B) { benchmarkReplicate(b, 100_000, 1) }
