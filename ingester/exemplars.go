package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// These are the values of the reason label for dropped exemplars. A dropped exemplar never fails a
// push.
const (
	dropUnknownSeries = "unknown_series"
	dropOutOfOrder    = "out_of_order"
	dropInvalid       = "invalid"
	dropDisabled      = "disabled"
)

// storeExemplars appends the exemplars of a write request to the TSDB. The caller must commit the
// request's samples first.
func (p *pusher) storeExemplars() error {
	if len(p.b.Exemplars) == 0 {
		return nil
	}
	if p.appender.exemplars.reserve(len(p.b.Exemplars)); p.appender.exemplars.capacity == 0 {
		p.dropExemplars(dropDisabled, len(p.b.Exemplars))
		return nil
	}
	if p.appender.db.Head().MinTime() == math.MaxInt64 {
		// The head has no series yet. Prometheus would initialize the head's time range from the
		// first exemplar.
		p.dropExemplars(dropUnknownSeries, len(p.b.Exemplars))
		return nil
	}

	if err := p.appender.requireOutOfOrder(); err != nil {
		return err
	}
	before := p.appender.counters.DroppedExemplars()
	// Use the older Appender, because AppenderV2 accepts an exemplar only together with an accepted
	// sample, and remote-write clients send exemplars separately. Appender looks up the series and
	// never creates it, which also ensures that the WAL has the series record before the exemplar.
	app := p.appender.db.Appender(context.Background())
	floats, histograms, exemplars, accepted := 0, 0, 0, 0
	for i := range p.b.Series {
		s := &p.b.Series[i]
		noSamples := floats == s.FloatsEnd && histograms == s.HistogramsEnd
		es := p.b.Exemplars[exemplars:s.ExemplarsEnd]
		floats, histograms, exemplars = s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd
		if s.Ref != 0 && p.r.Refs[i] == 0 {
			continue // The reference is stale, so the client resends the whole entry.
		}
		accepted += p.appendExemplars(app, i, es, noSamples)
	}

	if err := app.Commit(); err != nil {
		return p.appender.fail(fmt.Errorf("commit exemplars: %w", err))
	}

	// Commit checks the exemplars again in batch order, and silently drops the ones that have
	// become too old.
	dropped := int(p.appender.counters.DroppedExemplars() - before)
	p.dropExemplars(dropOutOfOrder, dropped)
	p.r.Exemplars += accepted - dropped
	p.appender.exemplars.add(accepted - dropped)
	return nil
}

// appendExemplars appends the exemplars of the batch's i-th series to the TSDB, and returns how
// many were accepted. noSamples must be true if the batch has only exemplars for this series.
func (p *pusher) appendExemplars(
	app storage.ExemplarAppender, i int, es []ingesterapi.Exemplar, noSamples bool,
) (accepted int) {
	s := &p.b.Series[i]
	for n := range es {
		_, err := app.AppendExemplar(storage.SeriesRef(p.r.Refs[i]), s.Labels, exemplar.Exemplar{
			Labels: es[n].Labels, Value: es[n].V, Ts: es[n].T, HasTs: true,
		})
		switch {
		case err == nil: // This includes duplicates.
			accepted++
		case errors.Is(err, storage.ErrOutOfOrderExemplar):
			p.dropExemplars(dropOutOfOrder, 1)
		case errors.Is(err, storage.ErrExemplarLabelLength):
			p.dropExemplars(dropInvalid, 1)
		case noSamples && s.Ref != 0: // The series has left the head, or has a new reference.
			// Request that the client resend the series with its labels.
			p.r.Refs[i] = 0
			p.r.Stale = append(p.r.Stale, i)
			return accepted
		default:
			p.dropExemplars(dropUnknownSeries, len(es)-n)
			return accepted
		}
	}
	return accepted
}

func (p *pusher) dropExemplars(reason string, n int) {
	p.appender.tenant.ing.metrics.exemplarsDropped.WithLabelValues(reason).Add(float64(n))
}

// Exemplars returns the exemplars of all series that match at least one of the matcher sets,
// grouped by series. mint and maxt are inclusive, in milliseconds. Only the newest exemplars are
// stored, up to the tenant's limit. The result is empty for an unknown tenant. The caller may
// retain the result.
//
// It returns an errkind.Unavailable error while the ingester is starting, stopping or reopening the
// tenant's TSDB.
func (rd *reader) Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher,
) ([]exemplar.QueryResult, error) {
	inst, err := rd.tenants.acquireForRead(ctx, tenantID)
	if err != nil || inst == nil {
		return []exemplar.QueryResult{}, err
	}
	defer inst.release()

	var found []exemplar.QueryResult
	q, err := inst.db.ExemplarQuerier(ctx)
	if err == nil {
		found, err = q.Select(mint, maxt, preselection(matchers)...)
	}
	if err != nil {
		return nil, errkind.Wrap(errkind.Unavailable,
			fmt.Errorf("failed to query exemplars of tenant %s: %w", tenantID, err))
	}

	matching := found[:0]
	for _, series := range found {
		ok, err := matchfilter.MatchesAny(ctx, matchers, series.SeriesLabels)
		if err != nil {
			return nil, err
		}
		if ok {
			matching = append(matching, series)
		}
	}
	return matching, nil // The result does not refer to memory-mapped files.
}

// maxPreselectors limits the selectors that the exemplar storage receives.
const maxPreselectors = 16

// preselection returns cheap selectors that match at least the same series as the given selectors. The
// exemplar storage runs matchers under a lock that blocks writes, and it cannot be canceled.
func preselection(selectors [][]*labels.Matcher) [][]*labels.Matcher {
	if len(selectors) > maxPreselectors {
		return [][]*labels.Matcher{nil}
	}
	cheap := make([][]*labels.Matcher, len(selectors))
	for n, selector := range selectors {
		indexed, _ := matchfilter.Split(selector)
		for _, m := range indexed {
			if m.Type == labels.MatchEqual {
				cheap[n] = append(cheap[n], m)
			}
		}
	}
	return cheap
}
