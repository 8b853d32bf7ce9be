package engine

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/internal/errkind"
)

// maxStepsWarnings limits the PromQL warnings that EvaluateSteps returns. Gaps do not count.
const maxStepsWarnings = 10

// EvaluateSteps evaluates an expression at each step in [start, end], and passes the result to use. If start
// equals end, it runs an instant query. The matrix is valid until use returns. The caller must have called
// AdmitExpressions, and must report the warnings. Every error of the query has an errkind.Kind.
func (q *Query) EvaluateSteps(
	ctx context.Context, expr string, start, end time.Time, step time.Duration, use func(promql.Matrix) error,
) (warnings []string, err error) {
	var query promql.Query
	if start.Equal(end) {
		query, err = q.NewInstantQuery(ctx, nil, expr, start)
	} else {
		query, err = q.NewRangeQuery(ctx, nil, expr, start, end, step)
	}
	if err != nil {
		return nil, errkind.Wrap(errkind.Invalid, err)
	}
	defer query.Close()
	if err := checkRuleType(query); err != nil {
		return nil, err
	}

	result := query.Exec(ctx)
	if result.Err != nil {
		return nil, errkind.Wrap(errorKind(result.Err), result.Err)
	}
	var matrix promql.Matrix
	switch v := result.Value.(type) {
	case promql.Matrix:
		matrix = v
	case promql.Scalar:
		matrix = promql.Matrix{{Floats: []promql.FPoint{{T: v.T, F: v.V}}}}
	case promql.Vector:
		matrix = make(promql.Matrix, len(v))
		for i, s := range v {
			if matrix[i].Metric = s.Metric; s.H != nil {
				matrix[i].Histograms = []promql.HPoint{{T: s.T, H: s.H}}
			} else {
				matrix[i].Floats = []promql.FPoint{{T: s.T, F: s.F}}
			}
		}
	}
	warnings, _ = result.Warnings.AsStrings("", maxStepsWarnings, 1)
	return slices.Concat(q.Gaps(), warnings), use(matrix)
}
