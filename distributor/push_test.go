package distributor

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// recorder is a Pusher that records each batch. It retains the label sets and histograms, as a
// Pusher may, and copies everything else.
type recorder struct {
	batches     []ingesterapi.Batch
	epochOffset uint64
	restarts    uint64
}

func (p *recorder) Push(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	c := *b
	c.Series = append([]ingesterapi.Series(nil), b.Series...)
	c.Floats = append([]ingesterapi.Float(nil), b.Floats...)
	c.Histograms = append([]ingesterapi.Histogram(nil), b.Histograms...)
	c.Exemplars = append([]ingesterapi.Exemplar(nil), b.Exemplars...)
	c.Metadata = append([]ingesterapi.Metadata(nil), b.Metadata...)
	p.batches = append(p.batches, c)
	err := acceptAll(ctx, id, b, r)
	r.TSDBEpoch += p.epochOffset
	r.Restarts = p.restarts
	return err
}

func (p *recorder) last() *ingesterapi.Batch { return &p.batches[len(p.batches)-1] }

func TestCachedSeriesArePushedByReference(t *testing.T) {
	p := &recorder{}
	l := permissiveLimits()
	d, _ := newTestDistributor(t, p, l)
	w := scrape(50, 0)
	for _, message := range []any{w, toFormat2(w)} {
		require.Less(t, post(t, d, message).Code, 300)
		require.Zero(t, p.last().TSDBEpoch)
		for i, s := range p.last().Series {
			require.Zero(t, s.Ref)
			require.Equal(t, w.Timeseries[i].Labels, prompb.FromLabels(s.Labels, nil))
			require.Equal(t, i+1, s.FloatsEnd)
		}
		require.Less(t, post(t, d, message).Code, 300)
		require.Equal(t, 7+p.epochOffset, p.last().TSDBEpoch)
		for i, s := range p.last().Series {
			require.EqualValues(t, i+1, s.Ref)
			require.True(t, s.Labels.IsEmpty())
		}
	}
	l.Epoch++
	require.Less(t, post(t, d, w).Code, 300)
	require.Zero(t, p.last().Series[0].Ref, "series must be validated again after the limits change")
}

func TestOldReferencesAreNotSentToANewTSDB(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	a, b := oneSample("__name__", "a"), oneSample("__name__", "b")
	post(t, d, a)
	p.epochOffset = 100
	post(t, d, b) // The result reports a new epoch.
	post(t, d, a)
	require.Zero(t, p.last().Series[0].Ref)
	require.Zero(t, p.last().TSDBEpoch)
	post(t, d, b)
	require.EqualValues(t, 107, p.last().TSDBEpoch)
}

func TestMetadataV1(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	w := &prompb.WriteRequest{Metadata: []prompb.MetricMetadata{
		{Type: prompb.MetricMetadata_COUNTER, MetricFamilyName: "a_total", Help: "A.", Unit: "seconds"},
		{Type: 99, MetricFamilyName: "b"},
		{Help: "of nothing"},
	}}
	require.Equal(t, http.StatusOK, post(t, d, w).Code)
	require.Equal(t, []ingesterapi.Metadata{
		{Family: "a_total", Type: "counter", Help: "A.", Unit: "seconds"}, {Family: "b", Type: "unknown"},
	}, p.last().Metadata)
}

// Long texts are truncated at a character boundary, and metadata with an overlong family name is
// dropped.
func TestMetadataIsBounded(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	post(t, d, &prompb.WriteRequest{Metadata: []prompb.MetricMetadata{
		{MetricFamilyName: "a", Help: "x" + strings.Repeat("é", maxHelp), Unit: strings.Repeat("s", maxUnit+1)},
		{MetricFamilyName: strings.Repeat("b", maxHelp+1)},
	}})
	require.Equal(t, []ingesterapi.Metadata{{
		Family: "a", Type: "unknown", Help: "x" + strings.Repeat("é", maxHelp/2-1), Unit: strings.Repeat("s", maxUnit),
	}}, p.last().Metadata)
}

func TestMetadataV2IsPushedOnce(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	clock := time.Now()
	d.now = func() time.Time { return clock }
	now := clock.UnixMilli()
	request := func(help string) *writev2.Request {
		table := writev2.NewSymbolTable()
		var w writev2.Request
		for i := range 3 {
			w.Timeseries = append(w.Timeseries, writev2.TimeSeries{
				LabelsRefs: table.SymbolizeLabels(labels.FromStrings("__name__", "h_bucket", "le", fmt.Sprint(i)), nil),
				Samples:    []writev2.Sample{{Value: 1, Timestamp: now, StartTimestamp: now - 1000}},
				Metadata: writev2.Metadata{
					Type:    writev2.Metadata_METRIC_TYPE_HISTOGRAM,
					HelpRef: table.Symbolize(help),
				},
			})
		}
		w.Symbols = table.Symbols()
		return &w
	}
	want := func(help string) []ingesterapi.Metadata {
		return []ingesterapi.Metadata{{Family: "h", Type: "histogram", Help: help}}
	}
	post(t, d, request("one"))
	require.Equal(t, want("one"), p.last().Metadata)
	require.Equal(t, now-1000, p.last().Floats[0].ST)
	post(t, d, request("one"))
	require.Empty(t, p.last().Metadata)
	post(t, d, request("two"))
	require.Equal(t, want("two"), p.last().Metadata)
	require.NotZero(t, p.last().Series[0].Ref)
	post(t, d, request("two"))
	require.Empty(t, p.last().Metadata)

	p.restarts++ // The next result reports that a replica has restarted.
	post(t, d, request("two"))
	require.Empty(t, p.last().Metadata)
	post(t, d, request("two"))
	require.Equal(t, want("two"), p.last().Metadata, "the restarted replica may have lost the metadata")
	require.NotZero(t, p.last().Series[0].Ref)

	resent := 0
	for range 3 * minutesPerDay {
		clock = clock.Add(time.Minute)
		post(t, d, request("two"))
		resent += len(p.last().Metadata)
	}
	require.Equal(t, 3, resent, "unchanged metadata must be resent once per day, so that it does not expire")
	post(t, d, request("two"))
	require.Empty(t, p.last().Metadata)
}

func TestExemplars(t *testing.T) {
	now := time.Now().UnixMilli()
	w := &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		{
			Labels: lset("__name__", "a"), Samples: []prompb.Sample{{Value: 1, Timestamp: now}},
			Exemplars: []prompb.Exemplar{
				{Labels: lset("trace_id", "1"), Value: 2, Timestamp: now},
				{Labels: lset("x", "1", "x", "2"), Value: 2, Timestamp: now},
				{Labels: lset("trace_id", "2"), Value: 2, Timestamp: now + 3600_000},
				{Value: 3, Timestamp: now},
			},
		},
		{Labels: lset("__name__", "b")}, // This empty series is not pushed.
		{Labels: lset("__name__", "c"), Exemplars: []prompb.Exemplar{{Labels: lset("span", "9"), Timestamp: now}}},
	}}
	want := []ingesterapi.Exemplar{
		{T: now, V: 2, Labels: labels.FromStrings("trace_id", "1")},
		{T: now, V: 3},
		{T: now, Labels: labels.FromStrings("span", "9")},
	}
	for _, message := range []any{w, toFormat2(w)} {
		p := &recorder{}
		d, _ := newTestDistributor(t, p, permissiveLimits())
		response := post(t, d, message)
		require.Less(t, response.Code, 300, "exemplars never fail a request: %s", response.Body)
		b := p.last()
		require.Equal(t, want, b.Exemplars)
		require.Len(t, b.Series, 2)
		require.Equal(t, []int{2, 3}, []int{b.Series[0].ExemplarsEnd, b.Series[1].ExemplarsEnd})
		require.Equal(t, "c", b.Series[1].Labels.Get("__name__"))
	}
}

func TestEmptyBatchIsNotPushed(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	require.Equal(t, http.StatusOK, post(t, d, &prompb.WriteRequest{}).Code)
	require.Equal(t, http.StatusBadRequest, post(t, d, oneSample("no", "name")).Code)
	require.Empty(t, p.batches)
}

func TestLabelsDoNotAliasTheBody(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	post(t, d, scrape(20, 0))
	before := p.batches[0].Series[7].Labels.String()
	for i := range 20 { // Reuse the buffers of the first request.
		post(t, d, scrape(20, 1000*i))
	}
	require.Equal(t, before, p.batches[0].Series[7].Labels.String())
}

func TestMetadataDoesNotAliasTheBody(t *testing.T) {
	p := &recorder{}
	d, _ := newTestDistributor(t, p, permissiveLimits())
	request := func(help string) *writev2.Request {
		return &writev2.Request{
			Symbols: []string{"", "__name__", "metric_of_" + help, help},
			Timeseries: []writev2.TimeSeries{{
				LabelsRefs: []uint32{1, 2}, Metadata: writev2.Metadata{Type: 1, HelpRef: 3, UnitRef: 3},
			}},
		}
	}
	post(t, d, request("aaaa"))
	for i := range 20 { // Reuse the buffers of the first request.
		post(t, d, request(fmt.Sprintf("b%03d", i)))
	}
	require.Equal(t, ingesterapi.Metadata{Family: "metric_of_aaaa", Type: "counter", Help: "aaaa", Unit: "aaaa"},
		p.batches[0].Metadata[0])
}

// Race builds overwrite the buffers of a released request, so that other tests detect code that
// retains them.
func TestReleaseOverwritesBuffersInRaceBuilds(t *testing.T) {
	if !raceEnabled {
		t.Skip("buffers are only overwritten in race builds")
	}
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	r := d.newRequest(format1)
	r.body, r.Buf = []byte("b"), []byte("c")
	views := [][]byte{r.body, r.Buf}
	r.release()
	require.Equal(t, [][]byte{{0xDB}, {0xDB}}, views)
}

func TestRequestsWithFullCacheAllocateNothing(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector allocates and drops pooled objects")
	}
	d, _ := newTestDistributor(t, pusherFunc(acceptWithoutAlloc), permissiveLimits())
	w := scrape(500, 0)
	for f, body := range map[format][]byte{
		format1: snappy.Encode(nil, marshal1(t, w)), format2: snappy.Encode(nil, marshal2(t, toFormat2(w))),
	} {
		push := func() {
			if err := pushOnce(d, f, body); err != nil {
				t.Error(err)
			}
		}
		push()
		require.Zero(t, testing.AllocsPerRun(50, push), "format %s", f)
	}
}

func TestExemplarWithoutSeriesIsRejectedInRemoteWrite2(t *testing.T) {
	request := &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:    lset("__name__", "unknown"),
		Exemplars: []prompb.Exemplar{{Labels: lset("trace_id", "1"), Timestamp: time.Now().UnixMilli()}},
	}}}
	dropExemplars := pusherFunc(
		func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			err := acceptAll(ctx, id, b, r)
			r.Exemplars = 0
			return err
		})
	limits := permissiveLimits()
	d, _ := newTestDistributor(t, dropExemplars, limits)

	response := post(t, d, toFormat2(request))
	require.Equal(t, http.StatusBadRequest, response.Code)
	require.Contains(t, response.Body.String(), "some exemplars were not stored")
	require.Equal(t, "0", response.Header().Get(headerExemplars))

	require.Equal(t, http.StatusOK, post(t, d, request).Code, "a 1.0 client would count all samples as failed")

	noQuorum, _ := newTestDistributor(t,
		pusherFunc(func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			defer func() { r.UnconfirmedExemplars = 1 }()
			return dropExemplars(ctx, id, b, r)
		}), limits)
	require.Equal(t, http.StatusNoContent, post(t, noQuorum, toFormat2(request)).Code, "the client is not at fault")

	limits.MaxExemplarsPerUser = 0
	require.Equal(t, http.StatusNoContent, post(t, d, toFormat2(request)).Code, "exemplar storage is disabled")
}
