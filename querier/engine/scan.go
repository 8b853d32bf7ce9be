package engine

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/tenant"
)

// Scan calls read with the tenant's series that match m in [mint, maxt], in no particular order. The
// series are valid until read returns. If the read is interrupted, Scan calls read again with all
// series.
//
// Scan is for Duramen's own reads, which a tenant cannot make smaller. It uses the concurrency slots
// and the memory limit of rule queries. max_query_length does not apply, and
// max_fetched_series_per_query applies only to blocks. If samples may be missing, Scan logs and counts
// the gap and continues, because an error about lost samples would be permanent.
func (e *Engine) Scan(
	ctx context.Context, tenantID string, mint, maxt int64, m *labels.Matcher, read func(storage.SeriesSet) error,
) error {
	ctx, cancel := context.WithTimeout(tenant.WithID(ctx, tenantID), e.cfg.Timeout)
	defer cancel()
	query := e.NewQuery(Options{acceptsGaps: true})
	if err := query.admit(ctx, &e.rules, tenantID); err != nil {
		return err
	}
	defer query.Release()

	return query.Retry(ctx, mint, nil, func() error {
		q := e.storage.NewQuerier(mint, maxt, &memoryUse{maxBytes: query.slot.memoryLimit()}, false)
		_, err := q.Plan(ctx, &query.attempt.Attempt)
		if err == nil {
			err = read(q.SelectAnyLength(ctx, m))
		}
		return errors.Join(err, q.Close())
	})
}
