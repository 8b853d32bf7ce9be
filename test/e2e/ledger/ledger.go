// Package ledger connects the test client to the ledger of the load generator. A Ledger sends the
// requests of a loadplan.Plan, records their outcomes with loadledger, and checks query results with
// loadverify. Each test decides when to send, retry and query.
//
// A request contains one scrape of one chunk. A chunk is a group of simulated pods, not a TSDB chunk.
package ledger

import (
	"context"
	"fmt"
	"sort"
	"testing"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

// Ledger holds the plan and the outcomes of the writes to one tenant. It is safe for concurrent use.
type Ledger struct {
	*loadplan.Plan
	outcomes loadledger.Memory
}

// New returns an empty ledger. It ignores the tenants and protocols of cfg: the client determines
// the tenant, and requests alternate between remote write 1.0 and 2.0.
func New(t testing.TB, cfg loadplan.Config) *Ledger {
	t.Helper()
	cfg.Tenants, cfg.Protocols = []string{""}, []client.Version{client.V1, client.V2}
	plan, err := loadplan.New(cfg)
	require.NoError(t, err)
	return &Ledger{Plan: plan}
}

// Scrapes returns the number of scrapes in the plan.
func (l *Ledger) Scrapes() int { return l.Config().Scrapes }

// Acknowledged returns the number of acknowledged requests.
func (l *Ledger) Acknowledged() int { return l.outcomes.Count(loadledger.Acknowledged) }

// Time returns the timestamp of a pod's samples in a scrape, in milliseconds.
func (l *Ledger) Time(pod, scrape int) int64 {
	return l.Generator(0).Time(pod*seriesgen.SeriesPerPod, scrape)
}

// ScrapeAfter returns the first scrape of a pod that is later than the timestamp t, or Scrapes if
// there is none.
func (l *Ledger) ScrapeAfter(pod int, t int64) int {
	return sort.Search(l.Scrapes(), func(scrape int) bool { return l.Time(pod, scrape) > t })
}

// Push sends one write request, records its outcome, and reports whether it was acknowledged. It
// returns an error only for a permanent rejection, because all samples of the plan are valid.
func (l *Ledger) Push(ctx context.Context, c *client.Client, scrape, chunk int) (bool, error) {
	l.outcomes.Record(0, chunk, scrape, loadledger.Unknown)
	a, err := c.Push(ctx, l.Version(chunk, scrape), l.AppendRequest(nil, 0, chunk, scrape))
	switch {
	case err != nil || a.Retryable():
		return false, nil
	case a.OK():
		l.outcomes.Record(0, chunk, scrape, loadledger.Acknowledged)
		return true, nil
	default:
		return false, fmt.Errorf("scrape %d, chunk %d: unexpected status %d: %s", scrape, chunk, a.Status, a.Body)
	}
}

// Query selects the samples of one pod in the time range (At-Range, At], in milliseconds.
type Query struct {
	// Selector must match the first Series series of the pod, and no other series of the plan.
	Selector    string
	Pod, Series int
	At, Range   int64
}

// Check runs a query, which may overlap with writes. It returns a *MismatchError if the result
// contradicts the ledger, and the client's error if the query fails.
func (l *Ledger) Check(ctx context.Context, c *client.Client, q Query) error {
	expected := loadverify.Expect(l.Plan, &l.outcomes, loadverify.Part{
		FirstPod: q.Pod, LastPod: q.Pod + 1, From: l.ScrapeAfter(q.Pod, q.At-q.Range), To: l.ScrapeAfter(q.Pod, q.At),
	}, q.Series)

	var result model.Matrix
	if err := c.Query(ctx, fmt.Sprintf("%s[%dms]", q.Selector, q.Range), q.At, &result); err != nil {
		return err
	}
	if tally, first := expected.Compare(result); !tally.OK() {
		return &MismatchError{q, tally.Differences, first[0]}
	}
	return nil
}

// CheckPod calls Check for all series of a pod in the scrapes [from, to].
func (l *Ledger) CheckPod(ctx context.Context, c *client.Client, pod, from, to int) error {
	return l.Check(ctx, c, Query{
		Selector: fmt.Sprintf(`{pod=%q}`, l.Generator(0).Pod(pod*seriesgen.SeriesPerPod)),
		Pod:      pod, Series: seriesgen.SeriesPerPod,
		At: l.Time(pod, to), Range: l.Time(pod, to) - l.Time(pod, from) + 1,
	})
}

// Verify checks all samples of every pod if every is 1, of every second pod if every is 2, and so
// on. It also fails the test if no request was acknowledged, because an empty result would pass.
func (l *Ledger) Verify(t testing.TB, c *client.Client, every int) {
	t.Helper()
	require.Positive(t, l.Acknowledged(), "acknowledged requests")
	for pod := 0; pod < l.Pods(); pod += every {
		require.NoError(t, l.CheckPod(t.Context(), c, pod, 0, l.Scrapes()-1))
	}
	t.Logf("%d requests acknowledged, %d unknown", l.Acknowledged(), l.outcomes.Count(loadledger.Unknown))
}

// MismatchError reports a query result that contradicts the ledger.
type MismatchError struct {
	query  Query
	counts map[loadverify.Kind]int64
	first  loadverify.Difference
}

// Error describes the query and the differences.
func (e *MismatchError) Error() string {
	return fmt.Sprintf("query %+v has the differences %v, such as %+v", e.query, e.counts, e.first)
}

// OnlyMissing reports whether the result is incomplete, but otherwise correct.
func (e *MismatchError) OnlyMissing() bool {
	return len(e.counts) == 1 && e.counts[loadverify.Missing] > 0
}
