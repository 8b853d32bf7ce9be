// Package ruleresults owns how results of rules get into the store: it is what the ruler appends to, and writes through
// the distributor. It evaluates nothing and keeps no samples. Read package ruler next for who evaluates, and package distributor for
// the way that the samples take.
package ruleresults

import (
	"context"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// Results writes the results of rules. It is safe for concurrent use.
type Results struct{ distributor *distributor.Distributor }

// New returns Results that are written through d.
func New(d *distributor.Distributor) *Results { return &Results{d} }

// Appendable returns the storage for a tenant's results. Each Appender collects samples and writes them
// in one request at Commit. A sample never replaces or precedes a stored sample of its series.
//
// Commit returns nil once a quorum has the results. A retryable error means that they may not be
// stored. Any other error means that some were discarded and the rest is stored. That error wraps
// storage.ErrOutOfOrderSample if the only reason is that the series have later or other samples.
func (r *Results) Appendable(tenantID string) storage.Appendable { return appendable{r, tenantID} }

type appendable struct {
	results *Results
	tenant  string
}

// Appender implements storage.Appendable.
func (a appendable) Appender(ctx context.Context) storage.Appender {
	return &appender{appendable: a, ctx: ctx}
}

// write writes the results of a rule.
func (a appendable) write(ctx context.Context, results []result) error {
	var buffer []byte
	v, err := a.results.distributor.WriteRuleResults(ctx, a.tenant, func(r *remotewrite.Request) error {
		for i := range results {
			if err := results[i].addTo(r, &buffer); err != nil {
				return err
			}
		}
		return nil
	})
	switch kind := errkind.Of(err); {
	case err == nil:
	case kind.Retry():
		return err
	case kind == errkind.Internal: // nobody knows whether they are stored
		return errkind.Wrap(errkind.Unavailable, err)
	default:
		return errkind.New(errkind.Unprocessable, "results were discarded: %w", err)
	}

	for _, f := range v.Refused {
		if !f.Superseded() {
			return errkind.New(errkind.Unprocessable, "%d of %d results were discarded, %s: %s", f.Samples,
				len(results), f.Reason, f.Example)
		}
	}
	if len(v.Refused) > 0 {
		f := v.Refused[0]
		return errkind.New(errkind.Unprocessable, "%d of %d results were discarded: %w: %s",
			f.Samples, len(results), storage.ErrOutOfOrderSample, f.Example)
	}
	return nil
}
