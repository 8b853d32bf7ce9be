// Package loadledger stores the outcome of every request of a load test in a file, the ledger.
// Create and Resume return a Journal that appends to the file, and Read loads it for verification
// by package loadverify. Memory holds the outcomes without a file.
//
// The ledger stays correct if the sender crashes. A request that may have been sent is never
// reported as NeverSent, and a request is reported as Acknowledged only if that is certain.
package loadledger

import (
	"fmt"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
)

// Outcome is the known result of a remote write request. It determines whether the request's
// samples must be stored.
type Outcome uint8

// The possible outcomes of a request.
const (
	// NeverSent means that the request was not sent. Its samples must not be stored.
	NeverSent Outcome = iota
	// Unknown means that the request got no response or a retryable error. Its samples may or may
	// not be stored.
	Unknown
	// Rejected means that the server permanently rejected at least one sample of the request. Each
	// sample may or may not be stored.
	Rejected
	// Acknowledged means that the server accepted the request. Each of its samples must be stored
	// exactly once.
	Acknowledged
)

// String returns a human-readable name of the outcome.
func (f Outcome) String() string {
	return [...]string{"never sent", "unknown", "rejected", "acknowledged"}[f&3]
}

// Ledger holds the outcome of each request of one load run, as read from a ledger file.
type Ledger struct {
	plan    *loadplan.Plan
	rows    map[chunkKey]*row
	claimed int // requests for scrapes below this number may have been sent without being recorded
	closed  bool
}

// chunkKey identifies a chunk, the group of a tenant's series that share a request.
type chunkKey struct{ tenant, chunk int }

// row holds the recorded outcomes of one chunk of series, for consecutive scrapes starting at
// first.
type row struct {
	first    int
	outcomes []Outcome
}

func newLedger(cfg loadplan.Config) (*Ledger, error) {
	plan, err := loadplan.New(cfg)
	if err != nil {
		return nil, err
	}
	return &Ledger{plan: plan, rows: map[chunkKey]*row{}}, nil
}

// Config returns the configuration of the recorded run.
func (l *Ledger) Config() loadplan.Config { return l.plan.Config() }

// Closed reports whether the sender shut down cleanly. If it did not, requests that were claimed
// but not recorded have the outcome Unknown.
func (l *Ledger) Closed() bool { return l.closed }

// Recorded returns the number of requests that have a recorded outcome.
func (l *Ledger) Recorded() int {
	n := 0
	for _, r := range l.rows {
		n += len(r.outcomes)
	}
	return n
}

// Outcome returns the outcome of the request for the given tenant, chunk of series and scrape.
func (l *Ledger) Outcome(tenant, chunk, scrape int) Outcome {
	if r := l.rows[chunkKey{tenant, chunk}]; r != nil && scrape >= r.first && scrape < r.first+len(r.outcomes) {
		return r.outcomes[scrape-r.first]
	}
	if scrape < l.claimed {
		return Unknown
	}
	return NeverSent
}

// Next returns the first scrape that a resumed run must send for a chunk of series. This is
// normally the scrape after the last recorded one. If the last outcome is Unknown, that scrape is
// repeated, because resending is safe and may resolve it.
func (l *Ledger) Next(tenant, chunk int) int {
	r := l.rows[chunkKey{tenant, chunk}]
	if r == nil {
		return 0
	}
	next := r.first + len(r.outcomes)
	if r.outcomes[len(r.outcomes)-1] == Unknown {
		next--
	}
	return next
}

// set stores the outcome of a request. A later outcome replaces an earlier one, except that
// Acknowledged is final. A gap in the scrapes is an error, because each chunk is sent in scrape
// order.
func (l *Ledger) set(tenant, chunk, scrape int, f Outcome) error {
	r := l.rows[chunkKey{tenant, chunk}]
	if r == nil {
		r = &row{first: scrape}
		l.rows[chunkKey{tenant, chunk}] = r
	}
	switch at := scrape - r.first; {
	case at < 0 || at > len(r.outcomes):
		return fmt.Errorf("scrape %d is out of sequence: scrapes %d to %d are recorded",
			scrape, r.first, r.first+len(r.outcomes)-1)
	case at == len(r.outcomes):
		r.outcomes = append(r.outcomes, f)
	case r.outcomes[at] != Acknowledged:
		r.outcomes[at] = f
	}
	return nil
}
