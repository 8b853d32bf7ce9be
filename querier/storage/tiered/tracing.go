package tiered

import (
	"context"
	"errors"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
)

// endPlanSpan records the query plan p and any error in the trace span that covers query planning,
// and then ends the span.
func endPlanSpan(span tracing.Span, tenantID string, p plan, err error) {
	span.String("tenant", tenantID)
	span.Int("boundary_ms", p.view.Cut)
	span.Int("version", int64(p.view.Version))
	span.Int("blocks", int64(len(p.blocks)))
	span.Fail(err)
	span.End()
}

// tierSpan is the trace span of a Select on one storage tier: ingesters or blocks. It ends once the
// Select has returned its last series. Child spans for bucket requests may end later, because the
// samples in blocks are fetched lazily.
type tierSpan struct {
	ctx    context.Context //nolint:containedctx // The context belongs to one Select.
	span   tracing.Span
	series int64
	ended  bool
}

func (s *tierSpan) end(err error) {
	if s.ended {
		return
	}
	s.ended = true
	s.span.Int("series", s.series)
	var kindErr *errkind.Error
	switch {
	case err == nil:
	case errors.As(err, &kindErr):
		s.span.Fail(kindErr)
	default:
		s.span.FailBecause(err.Error())
	}
	s.span.End()
}

// startSelects starts the trace spans of a Select, one for ingesters and one for blocks.
// Querier.Close ends the spans of series sets that were not read to the end.
func (q *Querier) startSelects(ctx context.Context, both bool, matchers []*labels.Matcher) [2]*tierSpan {
	spans := [2]*tierSpan{{ctx: ctx}, {ctx: ctx}}
	if both {
		spans[storeTier].ctx = q.storeContext(ctx)
	}
	if !tracing.Current(ctx).Recording() {
		return spans
	}

	text := make([]string, len(matchers))
	for i, m := range matchers {
		text[i] = m.String()
	}
	for i, name := range []string{"querier.select_recent", "querier.select_store"} {
		if i == int(storeTier) && !both {
			break
		}
		s := spans[i]
		s.ctx, s.span = tracing.Start(s.ctx, name)
		s.span.String("matchers", strings.Join(text, ","))
		q.spans = append(q.spans, s)
	}
	return spans
}

// traced wraps a series set so that it counts its series in the trace span s, and ends the span
// after the last series.
func traced(ctx context.Context, s *tierSpan, from storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	if !s.span.Recording() {
		return from
	}
	return &checkedSet{ChunkSeriesSet: from, ctx: ctx, end: s.end, check: func(storage.ChunkSeries) error {
		s.series++
		return nil
	}}
}
