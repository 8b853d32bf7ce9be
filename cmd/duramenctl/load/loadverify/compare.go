package loadverify

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
)

// Outcomes reports the outcome of each request of a load run. loadledger.Ledger implements it.
type Outcomes interface {
	Outcome(tenant, chunk, scrape int) loadledger.Outcome
}

// AllAcknowledged is an Outcomes implementation that reports every request as acknowledged. It is
// used for a run without a ledger.
type AllAcknowledged struct{}

// Outcome always returns loadledger.Acknowledged.
func (AllAcknowledged) Outcome(int, int, int) loadledger.Outcome { return loadledger.Acknowledged }

// Kind classifies a difference between the samples that were sent and the samples that were read
// back.
type Kind string

// The kinds of differences.
const (
	Missing    Kind = "missing"      // acknowledged but not returned
	WrongValue Kind = "wrong value"  // returned with a different value
	Duplicate  Kind = "duplicate"    // returned more than once
	Unexpected Kind = "unexpected"   // returned but never sent
	OutOfOrder Kind = "out of order" // returned after a later sample of the same series
)

// Difference describes one sample that failed verification.
type Difference struct {
	Kind   Kind
	Method string // read method that found the difference
	Tenant string
	Series string
	// T is the timestamp of the sample in milliseconds since the Unix epoch, or 0 if the difference
	// concerns a whole series.
	T int64
	// Outcome is the outcome of the request that carried the sample.
	Outcome loadledger.Outcome
	// Expected is the value that was sent, and Found is the value that was read. Each is empty if
	// there is no such value.
	Expected, Found string
}

// Tally holds the sample counts of a verification for one read method.
type Tally struct {
	// Expected counts the checked samples by request outcome. Found counts the subset that was
	// returned with the correct value.
	Expected, Found [loadledger.Acknowledged + 1]int64
	// Hidden counts acknowledged stale markers, which the query API does not return.
	Hidden int64
	// Differences counts the failed samples by kind.
	Differences map[Kind]int64
	// byOutcome counts the failed samples by kind and request outcome.
	byOutcome map[tallyKey]int64
	// Series is the number of series of the run that the series API returned.
	Series int64
}

type tallyKey struct {
	kind    Kind
	outcome loadledger.Outcome
}

// Count returns the number of differences of the given kind among samples with any of the given
// outcomes.
func (t *Tally) Count(kind Kind, outcomes ...loadledger.Outcome) int64 {
	n := int64(0)
	for _, f := range outcomes {
		n += t.byOutcome[tallyKey{kind, f}]
	}
	return n
}

// OK reports whether there are no differences.
func (t *Tally) OK() bool { return len(t.Differences) == 0 }

func (t *Tally) add(o *Tally) {
	for f := range o.Expected {
		t.Expected[f] += o.Expected[f]
		t.Found[f] += o.Found[f]
	}
	t.Hidden += o.Hidden
	t.Series += o.Series
	for d, n := range o.byOutcome {
		t.count(d, n)
	}
}

func (t *Tally) count(d tallyKey, n int64) {
	if t.Differences == nil {
		t.Differences, t.byOutcome = map[Kind]int64{}, map[tallyKey]int64{}
	}
	t.Differences[d.kind] += n
	t.byOutcome[d] += n
}

// window is the part of a tenant's run that one read request covers: the scrapes [from, to) of the
// pods [firstPod, lastPod). mint and maxt are the inclusive bounds of the request in milliseconds.
type window struct {
	tenant            int
	firstPod, lastPod int
	from, to          int
	mint, maxt        int64
}

// Limits on the number of differences that are kept with details, per window and per series. All
// differences are counted.
const (
	maxKept          = 100
	maxKeptPerSeries = 3
)

// comparison compares the response for one window with the samples that were sent. It is not safe
// for concurrent use.
type comparison struct {
	plan     *loadplan.Plan
	outcomes Outcomes
	method   string
	exact    bool // true if the response has exact bits, false for the query API
	window

	tally         Tally
	kept          []Difference
	keptForSeries int    // number of differences kept for the current series
	seen          []bool // indexed by series within the window
}

func newComparison(plan *loadplan.Plan, outcomes Outcomes, method string, exact bool, w window) *comparison {
	return &comparison{
		plan: plan, outcomes: outcomes, method: method, exact: exact, window: w,
		seen: make([]bool, (w.lastPod-w.firstPod)*seriesgen.SeriesPerPod),
	}
}

// compareSeries checks one series of the response.
func (c *comparison) compareSeries(lset labels.Labels, got []sample) {
	c.keptForSeries = 0
	series, ok := c.plan.Generator(c.tenant).Find(lset)
	at := series - c.firstPod*seriesgen.SeriesPerPod
	if !ok || at < 0 || at >= len(c.seen) {
		for i := range got {
			c.addDifference(Unexpected, lset.String, got[i].t, loadledger.NeverSent, "", &got[i])
		}
		if len(got) == 0 {
			c.addDifference(Unexpected, lset.String, 0, loadledger.NeverSent, "", nil)
		}
		return
	}
	if c.seen[at] {
		for i := range got {
			c.addDifference(Duplicate, lset.String, got[i].t, c.outcomeAt(series, got[i].t), "", &got[i])
		}
		return
	}
	c.seen[at] = true
	c.compareSamples(series, got)
}

// finish checks the expected series that the response did not contain. It must be called after the
// last compareSeries.
func (c *comparison) finish() {
	for at, seen := range c.seen {
		if !seen {
			c.keptForSeries = 0
			c.compareSamples(c.firstPod*seriesgen.SeriesPerPod+at, nil)
		}
	}
}

// compareSamples compares the returned samples of one series with the samples that were sent.
func (c *comparison) compareSamples(series int, got []sample) {
	gen := c.plan.Generator(c.tenant)
	pod := series / seriesgen.SeriesPerPod
	name := func() string { return gen.Labels(series).String() }
	if !slices.IsSortedFunc(got, func(a, b sample) int { return int(a.t - b.t) }) {
		c.addDifference(OutOfOrder, name, got[0].t, loadledger.Acknowledged, "", nil)
		got = slices.Clone(got)
		slices.SortStableFunc(got, func(a, b sample) int { return int(a.t - b.t) })
	}

	from, to := c.plan.Alive(pod)
	for scrape := max(from, c.from); scrape < min(to, c.to); scrape++ {
		want := gen.Expected(series, scrape)
		outcome := c.outcomes.Outcome(c.tenant, c.plan.Chunk(pod), scrape)
		c.tally.Expected[outcome]++
		for len(got) > 0 && got[0].t < want.T {
			c.addDifference(Unexpected, name, got[0].t, loadledger.NeverSent, "", &got[0])
			got = got[1:]
		}
		if len(got) == 0 || got[0].t > want.T {
			c.absent(name, want, outcome)
			continue
		}
		c.present(name, want, outcome, &got[0])
		for got = got[1:]; len(got) > 0 && got[0].t == want.T; got = got[1:] {
			c.addDifference(Duplicate, name, want.T, outcome, formatExpected(want), &got[0])
		}
	}
	for i := range got {
		c.addDifference(Unexpected, name, got[i].t, loadledger.NeverSent, "", &got[i])
	}
}

// absent handles an expected sample that the response does not contain.
func (c *comparison) absent(name func() string, want seriesgen.Sample, outcome loadledger.Outcome) {
	switch {
	case outcome != loadledger.Acknowledged:
	case want.Stale() && !c.exact:
		c.tally.Hidden++
	default:
		c.addDifference(Missing, name, want.T, outcome, formatExpected(want), nil)
	}
}

// present handles an expected sample for which the response has a sample with the same timestamp.
func (c *comparison) present(name func() string, want seriesgen.Sample, outcome loadledger.Outcome, got *sample) {
	same := sameQueryValue
	if c.exact {
		same = sameBits
	}
	switch {
	case outcome == loadledger.NeverSent:
		c.addDifference(Unexpected, name, want.T, outcome, "", got)
	case !same(want, got):
		c.addDifference(WrongValue, name, want.T, outcome, formatExpected(want), got)
	default:
		c.tally.Found[outcome]++
	}
}

// outcomeAt returns the outcome of the request that carried the sample of series at time t. It
// returns NeverSent if the run has no such sample.
func (c *comparison) outcomeAt(series int, t int64) loadledger.Outcome {
	gen := c.plan.Generator(c.tenant)
	scrape := int((t - c.plan.Begin(0)) / c.plan.Config().Interval.Milliseconds())
	if t < c.plan.Begin(0) || scrape >= c.plan.Config().Scrapes || gen.Time(series, scrape) != t {
		return loadledger.NeverSent
	}
	return c.outcomes.Outcome(c.tenant, c.plan.Chunk(series/seriesgen.SeriesPerPod), scrape)
}

// addDifference counts a difference. It also keeps the details unless maxKept or maxKeptPerSeries
// is reached.
func (c *comparison) addDifference(
	kind Kind, series func() string, t int64, outcome loadledger.Outcome, expected string, found *sample,
) {
	c.tally.count(tallyKey{kind, outcome}, 1)
	if len(c.kept) >= maxKept || c.keptForSeries >= maxKeptPerSeries {
		return
	}
	c.keptForSeries++
	d := Difference{
		Kind:     kind,
		Method:   c.method,
		Tenant:   c.plan.Tenants()[c.tenant],
		Series:   series(),
		T:        t,
		Outcome:  outcome,
		Expected: expected,
	}
	if found != nil {
		d.Found = found.String()
	}
	c.kept = append(c.kept, d)
}

// sample is a sample read from the server. It is a float v unless one of the histogram fields is
// set.
type sample struct {
	t        int64 // milliseconds since the Unix epoch
	v        float64
	h        *histogram.Histogram
	fh       *histogram.FloatHistogram
	rendered *model.SampleHistogram // histogram from the query API, which exposes neither schema nor count type
}

// sameBits reports whether got is bit-for-bit equal to the sent sample. This includes the NaN
// payload of a float, and the type, schema and buckets of a histogram. Counter reset hints are
// ignored, because the TSDB sets them.
func sameBits(want seriesgen.Sample, got *sample) bool {
	switch {
	case got.rendered != nil:
		return false
	case want.H != nil:
		return got.h != nil && got.fh == nil && got.h.Equals(want.H)
	case want.FH != nil:
		return got.fh != nil && got.h == nil && got.fh.Equals(want.FH)
	default:
		return got.h == nil && got.fh == nil && math.Float64bits(got.v) == math.Float64bits(want.V)
	}
}

// sameQueryValue reports whether got equals the sent sample as the query API would return it. That
// API does not distinguish NaN values and never returns stale markers.
func sameQueryValue(want seriesgen.Sample, got *sample) bool {
	fh := want.FH
	if want.H != nil {
		fh = want.H.ToFloat(nil)
	}
	if fh == nil {
		return got.rendered == nil && got.h == nil && got.fh == nil && !want.Stale() &&
			(got.v == want.V || math.IsNaN(got.v) && math.IsNaN(want.V))
	}
	return got.rendered != nil && got.rendered.Equal(render(fh))
}

// render converts a histogram to its representation in the query API.
func render(fh *histogram.FloatHistogram) *model.SampleHistogram {
	r := &model.SampleHistogram{Count: model.FloatString(fh.Count), Sum: model.FloatString(fh.Sum)}
	for it := fh.AllBucketIterator(); it.Next(); {
		b := it.At()
		if b.Count == 0 {
			continue
		}
		bounds := int32(2) // The API encodes the inclusive bounds as 0 (upper), 1 (lower), 2 (neither) or 3 (both).
		switch {
		case b.LowerInclusive && b.UpperInclusive:
			bounds = 3
		case b.LowerInclusive:
			bounds = 1
		case b.UpperInclusive:
			bounds = 0
		}
		r.Buckets = append(r.Buckets, &model.HistogramBucket{
			Boundaries: bounds,
			Lower:      model.FloatString(b.Lower),
			Upper:      model.FloatString(b.Upper),
			Count:      model.FloatString(b.Count),
		})
	}
	return r
}

// String formats the sample's value. For a NaN, it includes the bit pattern.
func (s *sample) String() string {
	switch {
	case s.rendered != nil:
		return "histogram " + s.rendered.String()
	case s.h != nil:
		return "integer histogram " + s.h.String()
	case s.fh != nil:
		return "float histogram " + s.fh.String()
	case value.IsStaleNaN(s.v):
		return "stale marker"
	case math.IsNaN(s.v):
		return fmt.Sprintf("NaN (%016x)", math.Float64bits(s.v))
	default:
		return strconv.FormatFloat(s.v, 'g', -1, 64)
	}
}

// formatExpected formats the value of a sent sample for a Difference.
func formatExpected(s seriesgen.Sample) string {
	return (&sample{v: s.V, h: s.H, fh: s.FH}).String()
}
