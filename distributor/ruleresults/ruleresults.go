// Package ruleresults writes the results of rule evaluations through the distributor. It adapts the
// distributor to Prometheus' storage.Appendable interface, which the rule groups of package ruler
// append to. It neither evaluates rules nor keeps samples after a commit.
//
// New creates a Writer, and Writer.Appendable returns the storage for one tenant.
package ruleresults

import (
	"context"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// Writer writes rule results through a distributor. It is safe for concurrent use.
type Writer struct{ distributor *distributor.Distributor }

// New returns a Writer that writes through d.
func New(d *distributor.Distributor) *Writer { return &Writer{d} }

// Appendable returns the storage for a tenant's rule results. Each Appender buffers samples and
// writes them in one request on Commit. A new sample is stored only if it is later than all stored
// samples of its series.
//
// The result of Commit is one of the following:
//   - nil if a quorum of replicas has stored the samples.
//   - A retryable error if it is unknown whether the samples were stored.
//   - Any other error if some or all samples were discarded. The remaining samples were stored.
//
// The error wraps storage.ErrOutOfOrderSample if every discarded sample conflicted with a stored
// one. A conflict is a later sample in the same series, or a different value at the same timestamp.
func (r *Writer) Appendable(tenantID string) storage.Appendable { return appendable{r, tenantID} }

type appendable struct {
	writer *Writer
	tenant string
}

// Appender implements storage.Appendable.
func (a appendable) Appender(ctx context.Context) storage.Appender {
	return &appender{appendable: a, ctx: ctx}
}

// Write stores the results in one request. See Appendable for the errors.
func (r *Writer) Write(ctx context.Context, tenantID string, results []remotewrite.Sample) error {
	v, err := r.distributor.WriteRuleResults(ctx, tenantID, func(to *remotewrite.Request) error {
		for i := range results {
			if err := to.AddSample(&results[i]); err != nil {
				return err
			}
		}
		return nil
	})
	switch kind := errkind.Of(err); {
	case err == nil:
	case kind.Retry():
		return err
	case kind == errkind.Internal: // It is unknown whether the results were stored, so the caller must retry.
		return errkind.Wrap(errkind.Unavailable, err)
	default:
		return errkind.New(errkind.Unprocessable, "rule results were discarded: %w", err)
	}

	for _, f := range v.Rejected {
		if !f.Superseded() {
			return errkind.New(errkind.Unprocessable,
				"%d of %d rule results were discarded with reason %s, for example: %s",
				f.Samples, len(results), f.Reason, f.Example)
		}
	}
	if len(v.Rejected) > 0 {
		f := v.Rejected[0]
		return errkind.New(errkind.Unprocessable, "%d of %d rule results were discarded: %w: %s",
			f.Samples, len(results), storage.ErrOutOfOrderSample, f.Example)
	}
	return nil
}
