package month

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/ledger"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/testseed"
)

const scrapeInterval = 3 * time.Minute

// apps writes floats and native histograms with remote write 1.0 and 2.0. Its pods are replaced after
// two days, and its samples are kept forever.
type apps struct {
	*site
	ledger  *ledger.Ledger
	scrapes int // number of scrapes that have happened
	pending []request
}

// request is a write request that is sent at or after its due time.
type request struct {
	scrape, chunk int
	due           time.Time
}

func newApps(s *site) *apps {
	return &apps{site: s, ledger: ledger.New(s.t, loadplan.Config{
		Seed: testseed.Value(), Series: 400, PerRequest: 400, Histograms: true, Churn: 1. / 48,
		Start: s.start.UnixMilli(), Interval: scrapeInterval, Scrapes: int((days + 1) * day / scrapeInterval),
	})}
}

// write sends the scrapes up to the current time. One request in ten is up to two hours late.
func (a *apps) write(rnd *rand.Rand) {
	now := a.clock.Now()
	for ; a.ledger.Begin(a.scrapes+1) <= now.UnixMilli(); a.scrapes++ {
		first, end := a.ledger.AliveChunks(a.scrapes)
		for chunk := first; chunk < end; chunk++ {
			r := request{a.scrapes, chunk, time.UnixMilli(a.ledger.Begin(a.scrapes))}
			if rnd.IntN(10) == 0 {
				r.due = r.due.Add(time.Duration(rnd.Int64N(int64(2 * time.Hour))))
			}
			a.pending = append(a.pending, r)
		}
	}

	a.pending = slices.DeleteFunc(a.pending, func(r request) bool {
		if r.due.After(now) {
			return false
		}
		poll.Until(a.t, func() bool {
			acknowledged, err := a.ledger.Push(a.t.Context(), a.nextClient(appsTenant), r.scrape, r.chunk)
			require.NoError(a.t, err)
			if !acknowledged {
				a.retries++
			}
			return acknowledged
		}, timeout, 50*time.Millisecond, "at %s: %+v is acknowledged", a.elapsed(), r)
		return true
	})
}

// checkRandomPod compares up to half a day of a pod with the ledger. The range ends less than maxAge ago.
func (a *apps) checkRandomPod(rnd *rand.Rand, maxAge time.Duration) {
	to := a.scrapes - 1 - rnd.IntN(min(a.scrapes, int(maxAge/scrapeInterval)))
	from := max(0, to-rnd.IntN(int(day/2/scrapeInterval)))
	var alive []int
	for pod := range a.ledger.Pods() {
		if first, end := a.ledger.Alive(pod); first <= to && to < end {
			alive = append(alive, pod)
		}
	}
	pod := alive[rnd.IntN(len(alive))]
	a.query(func() error { return a.ledger.CheckPod(a.t.Context(), a.nextClient(appsTenant), pod, from, to) })
}

// checkAll compares all samples with the ledger.
func (a *apps) checkAll(n *cluster.Node) { a.ledger.Verify(a.t, a.client(n, appsTenant), 1) }
