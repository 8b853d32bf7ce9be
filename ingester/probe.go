package ingester

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Probe reports for each probe whether the tenant has a matching sample on this ingester. It does not open
// the TSDB of an idle tenant, which has received no recent samples.
//
// A recently rejected series matches too. The leader of an HA pair has sent it, so deduplication did not lose it.
func (rd *reader) Probe(ctx context.Context, tenantID string, probes []ingesterapi.Probe) ([]bool, error) {
	found := make([]bool, len(probes))
	t, err := rd.tenants.forRead(tenantID)
	if err != nil || t == nil {
		return found, err
	}
	t.mu.Lock()
	idle := t.state == tenantClosed && t.openErr == nil && t.parked.Load() == nil
	t.mu.Unlock()
	if idle {
		return found, nil
	}

	inst, err := t.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer inst.release()
	for n, p := range probes {
		if found[n] = !p.Partial && t.rejected.mayHave(p.Labels, rd.now()); found[n] {
			continue
		}
		if found[n], err = hasSample(ctx, inst.db, p); err != nil {
			return nil, fmt.Errorf("probe a series of tenant %s: %w", tenantID, err)
		}
	}
	return found, nil
}

func hasSample(ctx context.Context, db *tsdb.DB, p ingesterapi.Probe) (_ bool, err error) {
	q, err := db.Querier(p.MinTime, p.MaxTime)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, q.Close()) }()

	var matchers []*labels.Matcher
	p.Labels.Range(func(l labels.Label) {
		matchers = append(matchers, &labels.Matcher{Type: labels.MatchEqual, Name: l.Name, Value: l.Value})
	})
	set := q.Select(ctx, false, nil, matchers...)
	for ctx.Err() == nil && set.Next() {
		if series := set.At(); p.Partial || labels.Equal(series.Labels(), p.Labels) {
			if it := series.Iterator(nil); it.Next() != chunkenc.ValNone || it.Err() != nil {
				return true, it.Err()
			}
		}
	}
	return false, errors.Join(set.Err(), ctx.Err())
}
