package distributor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/relabel"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/cputime"
)

const perRequest = 2000

// reportPerSample reports the wall time and CPU time per sample. CPU time is more reliable on a
// busy machine. begin is the value of cputime.Used at the start of the benchmark.
func reportPerSample(b *testing.B, begin time.Duration) {
	n := float64(b.N) * perRequest
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/n, "ns/sample")
	b.ReportMetric(float64((cputime.Used()-begin).Nanoseconds())/n, "cpu-ns/sample")
}

func marshal1(t testing.TB, w *prompb.WriteRequest) []byte {
	body, err := w.Marshal()
	require.NoError(t, err)
	return body
}

func marshal2(t testing.TB, w *writev2.Request) []byte {
	body, err := w.OptimizedMarshal(nil)
	require.NoError(t, err)
	return body
}

func BenchmarkDecode1(b *testing.B) {
	body := marshal1(b, scrape(perRequest, 0))
	r := &request{}
	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		r.Request.Reset(body, 1<<30, r)
		if err := remotewrite.Decode1(&r.Request); err != nil {
			b.Fatal(err)
		}
	}
	reportPerSample(b, begin)
}

func BenchmarkDecode2(b *testing.B) {
	body := marshal2(b, toFormat2(scrape(perRequest, 0)))
	r := &request{}
	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		r.Request.Reset(body, 1<<30, r)
		if err := remotewrite.Decode2(&r.Request); err != nil {
			b.Fatal(err)
		}
	}
	reportPerSample(b, begin)
}

func BenchmarkKeys1(b *testing.B) {
	h := newHasher()
	r := &request{}
	r.Request.Reset(marshal1(b, scrape(perRequest, 0)), 1<<30, r)
	require.NoError(b, remotewrite.Decode1(&r.Request))
	var keys []key
	begin := cputime.Used()
	for b.Loop() {
		keys = h.labelKeys(keys[:0], &r.Request)
	}
	reportPerSample(b, begin)
}

func BenchmarkKeys2(b *testing.B) {
	h := newHasher()
	r := &request{}
	r.Request.Reset(marshal2(b, toFormat2(scrape(perRequest, 0))), 1<<30, r)
	require.NoError(b, remotewrite.Decode2(&r.Request))
	var keys, symbols []key
	begin := cputime.Used()
	for b.Loop() {
		symbols = h.symbolHashes(symbols[:0], &r.Request)
		keys = h.refKeys(keys[:0], &r.Request, symbols)
	}
	reportPerSample(b, begin)
}

// pushOnce processes a compressed body like the handler does, but without HTTP.
func pushOnce(d *Distributor, f format, compressed []byte) error {
	return pushContext(context.Background(), d, f, compressed)
}

func pushContext(ctx context.Context, d *Distributor, f format, compressed []byte) error {
	r := d.newRequest(f)
	defer r.release()
	r.begin("t", d.now())
	r.compressed = compressed
	v, err := r.write(ctx, r.decode)
	if err == nil && v.Stored.plus(v.Deduplicated) != v.Sent {
		return errNotStored
	}
	return err
}

var errNotStored = errors.New("not stored")

// acceptWithoutAlloc is a Push function that accepts all samples and assigns references without
// allocating.
func acceptWithoutAlloc(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	r.TSDBEpoch = 7
	for i := range b.Series {
		r.Refs = append(r.Refs, max(b.Series[i].Ref, uint64(i+1)))
	}
	r.Floats, r.Histograms, r.Exemplars = len(b.Floats), len(b.Histograms), len(b.Exemplars)
	return nil
}

func benchmarkPush(b *testing.B, f format, series int, rules ...*relabel.Config) {
	l := permissiveLimits()
	l.MetricRelabelConfigs = rules
	d, _ := newTestDistributor(b, pusherFunc(acceptWithoutAlloc), l)
	var bodies [][]byte
	for from := 0; from < series; from += perRequest {
		w := scrape(perRequest, from)
		body := snappy.Encode(nil, marshal1(b, w))
		if f == format2 {
			body = snappy.Encode(nil, marshal2(b, toFormat2(w)))
		}
		bodies = append(bodies, body)
		require.NoError(b, pushOnce(d, f, body))
	}
	at := time.Now()
	d.now = func() time.Time { return at }
	b.ReportAllocs()
	b.ResetTimer()
	begin := cputime.Used()
	for n := 0; b.Loop(); n++ {
		if err := pushOnce(d, f, bodies[n%len(bodies)]); err != nil {
			b.Fatal(err)
		}
	}
	reportPerSample(b, begin)
}

// The following benchmarks measure the path from a compressed body to the result, with all series
// cached.
func BenchmarkPush1(b *testing.B)     { benchmarkPush(b, format1, perRequest) }
func BenchmarkPush2(b *testing.B)     { benchmarkPush(b, format2, perRequest) }
func BenchmarkPush1Cold(b *testing.B) { benchmarkPush(b, format1, 100_000) }
func BenchmarkPush2Cold(b *testing.B) { benchmarkPush(b, format2, 100_000) }

// BenchmarkPushHA measures the cost of deduplication. All requests have a replica label, which is an
// ordinary label in the case "disabled". A request of the case "unlabeled" has no replica label.
func BenchmarkPushHA(b *testing.B) {
	for _, f := range []format{format1, format2} {
		for _, mode := range []string{"unlabeled", "disabled", "leader", "standby"} {
			b.Run(fmt.Sprintf("version=%s/mode=%s", f, mode), func(b *testing.B) { benchmarkPushHA(b, f, mode) })
		}
	}
}

func benchmarkPushHA(b *testing.B, f format, mode string) {
	l := permissiveLimits()
	if mode == "disabled" {
		l.HAReplicaLabel = ""
	}
	d, _ := newTestDistributor(b, pusherFunc(acceptWithoutAlloc), l)
	enableHA(b, d, l, func(string) bool { return false })

	var body []byte
	for _, replica := range []string{"leader", "standby"} {
		w := scrape(perRequest, 0)
		for i := range w.Timeseries {
			if s := &w.Timeseries[i]; mode != "unlabeled" {
				s.Labels = slices.Insert(s.Labels, 1, prompb.Label{Name: "__replica__", Value: replica})
			}
		}
		body = snappy.Encode(nil, marshal1(b, w))
		if f == format2 {
			body = snappy.Encode(nil, marshal2(b, toFormat2(w)))
		}
		require.NoError(b, pushOnce(d, f, body))
		if mode != "standby" {
			break
		}
	}

	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		if err := pushOnce(d, f, body); err != nil {
			b.Fatal(err)
		}
	}
	reportPerSample(b, begin)
}

// BenchmarkRelabel measures the cost of relabeling rules that change every series.
func BenchmarkRelabel(b *testing.B) {
	four := parseRelabeling(b, `[{action: drop, source_labels: [__name__], regex: "go_.*|.*_created"},
		{source_labels: [instance], regex: "(.*):.*", target_label: host}, {action: labeldrop, regex: "image|uid"},
		{action: labelmap, regex: "k8s_(.+)"}]`)
	for _, rules := range [][]*relabel.Config{nil, slices.Repeat(four, 5)} {
		name := fmt.Sprintf("rules=%d/series=", len(rules))
		b.Run(name+"cached", func(b *testing.B) { benchmarkPush(b, format1, perRequest, rules...) })
		b.Run(name+"new", func(b *testing.B) { benchmarkPushNew(b, rules) })
	}
}

// BenchmarkPush1New measures the slow path, on which no series is cached.
func BenchmarkPush1New(b *testing.B) { benchmarkPushNew(b, nil) }

func benchmarkPushNew(b *testing.B, rules []*relabel.Config) {
	l := permissiveLimits()
	l.MetricRelabelConfigs = rules
	d, _ := newTestDistributor(b, pusherFunc(acceptWithoutAlloc), l)
	body := snappy.Encode(nil, marshal1(b, scrape(perRequest, 0)))
	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		l.Epoch++
		if err := pushOnce(d, format1, body); err != nil {
			b.Fatal(err)
		}
	}
	reportPerSample(b, begin)
}
