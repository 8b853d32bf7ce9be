package rpc

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/cputime"
)

// scrapes generates successive scrapes of the same series as batches that use series references.
type scrapes struct {
	first  ingesterapi.PushResult
	values []float64
	n      int
	batch  ingesterapi.Batch
}

func newScrapes(first *ingesterapi.PushResult) *scrapes {
	s := &scrapes{first: *first}
	r := rand.New(rand.NewPCG(1, 2))
	for i := range first.Refs {
		s.values = append(s.values,
			[]float64{float64(r.Int64N(1e9)), r.NormFloat64(), float64(i % 7), float64(r.Int64N(1e7)) / 1000}[i%4])
	}
	return s
}

func (s *scrapes) next() *ingesterapi.Batch {
	s.n++
	at := testStartMillis() + int64(s.n)*10
	s.batch.Reset()
	s.batch.TSDBEpoch = s.first.TSDBEpoch
	for i, ref := range s.first.Refs {
		s.batch.Add(ref, labels.EmptyLabels(), []ingesterapi.Float{{T: at, V: s.values[i] + float64(s.n)}}, nil, nil)
	}
	return &s.batch
}

// BenchmarkPushOverLoopback measures pushing floats by reference, from encoding to response. It
// reports the combined CPU time of client and server, and the bytes on the wire, with and without a
// cluster key.
func BenchmarkPushOverLoopback(bench *testing.B) {
	for _, senders := range []int{1, 8} {
		for _, samples := range []int{100, 2000} {
			bench.Run(fmt.Sprintf("senders=%d/samples=%d", senders, samples), func(bench *testing.B) {
				benchmarkPush(bench, senders, samples, nil)
			})
			bench.Run(fmt.Sprintf("senders=%d/samples=%d/encrypted", senders, samples), func(bench *testing.B) {
				benchmarkPush(bench, senders, samples, [][]byte{[]byte("0123456789abcdef")})
			})
		}
	}
}

func benchmarkPush(bench *testing.B, senders, samples int, keys [][]byte) {
	server := serveWithKeys(bench, nil, newIngester(bench, false), 0, "127.0.0.1:0", nil, keys)
	reg := prometheus.NewRegistry()
	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Second}, keys,
		slog.New(slog.DiscardHandler), reg)
	require.NoError(bench, err)
	defer conns.Close()
	c := NewClient(conns)
	defer c.Close()
	p := c.Peer(server.address, "")
	loads := make([]*scrapes, senders)
	for i := range loads {
		first, err := sendBatch(bench.Context(), p, "a",
			labeledBatch(fmt.Sprint("m", i), samples, testStartMillis())).wait(bench)
		require.NoError(bench, err)
		loads[i] = newScrapes(first)
	}
	bytes := func() float64 {
		families, err := reg.Gather()
		require.NoError(bench, err)
		sum := 0.0
		for _, f := range families {
			if f.GetName() == "duramen_grpcpool_sent_bytes_total" ||
				f.GetName() == "duramen_grpcpool_received_bytes_total" {
				for _, m := range f.GetMetric() {
					sum += m.GetCounter().GetValue()
				}
			}
		}
		return sum
	}
	wire, cpu := bytes(), cputime.Used()
	bench.ReportAllocs()
	bench.ResetTimer()
	var working sync.WaitGroup
	for i, load := range loads {
		working.Go(func() {
			done := make(chan struct{}, 1)
			for range (bench.N + senders - 1 - i) / senders {
				p.Send(bench.Context(), "a", load.next(), func(r *ingesterapi.PushResult, err error) {
					if err != nil || r.Floats != samples {
						bench.Error(r, err)
					}
					done <- struct{}{}
				})
				<-done
			}
		})
	}
	working.Wait()
	bench.StopTimer()
	total := float64(bench.N) * float64(samples)
	bench.ReportMetric(float64((cputime.Used()-cpu).Microseconds())/total*1000, "cpu-µs/1000samples")
	bench.ReportMetric((bytes()-wire)/total, "wire-B/sample")
}

// BenchmarkSmallSections sends sections of 20 samples at a fixed rate to each of 8 ingesters, as a
// distributor does with 100 ingesters per zone. One operation is one request. It reports the CPU time
// of both ends, with and without the delay that collects sections.
func BenchmarkSmallSections(bench *testing.B) {
	for _, perSecond := range []int{100, 500, 2000} {
		for _, delay := range []time.Duration{0, collectDelay} {
			bench.Run(fmt.Sprintf("requests=%d/delay=%s", perSecond, delay), func(bench *testing.B) {
				benchmarkSmallSections(bench, time.Second/time.Duration(perSecond), delay)
			})
		}
	}
}

func benchmarkSmallSections(bench *testing.B, interval, delay time.Duration) {
	const ingesters, samples = 8, 20
	c := pushClient(bench)
	if delay > 0 {
		c.collectAbove = 0
	}
	peers, loads := make([]*Peer, ingesters), make([]*scrapes, ingesters)
	for i := range peers {
		peers[i] = c.Peer(servePushes(bench, newIngester(bench, false), 0, "127.0.0.1:0").address, "")
		first, err := sendBatch(bench.Context(), peers[i], "a",
			labeledBatch("m", samples, testStartMillis())).wait(bench)
		require.NoError(bench, err)
		loads[i] = newScrapes(first)
	}

	var open sync.WaitGroup
	done := func(r *ingesterapi.PushResult, err error) {
		if err != nil || r.Floats != samples {
			bench.Error(r, err)
		}
		open.Done()
	}
	cpu, next := cputime.Used(), time.Now()
	for bench.Loop() {
		next = next.Add(interval)
		<-time.After(time.Until(next))
		open.Add(ingesters)
		for i, p := range peers {
			p.Send(bench.Context(), "a", loads[i].next(), done)
		}
	}
	open.Wait()
	bench.ReportMetric(float64((cputime.Used()-cpu).Nanoseconds())/float64(bench.N*ingesters*samples), "cpu-ns/sample")
}
