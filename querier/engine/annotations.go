package engine

import (
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/resultcache"
)

// runAnnotations merges the PromQL annotations of runs of steps that were evaluated separately.
type runAnnotations struct {
	steps  resultcache.Steps       // of the whole query
	plain  annotations.Annotations // annotations without step times
	dated  []resultcache.TimedAnnotation
	merged annotations.Annotations // dated, merged as one evaluation would report them
}

// add adds the annotations of one run. It may call evaluateStep for the timed annotations of a single step, and
// returns false if that call does.
func (a *runAnnotations) add(
	run resultcache.Steps, plain annotations.Annotations, dated []resultcache.TimedAnnotation,
	evaluateStep func(t int64) ([]resultcache.TimedAnnotation, bool),
) bool {
	for _, d := range dated {
		d.AddTo(&a.merged, run.End, a.steps)
		if d.NeedsFirstStep(a.steps, a.dated) {
			again, ok := evaluateStep(d.Mint)
			if !ok {
				return false
			}
			for _, d := range again {
				d.AddTo(&a.merged, d.Mint, a.steps)
			}
		}
		a.dated = append(a.dated, d)
	}
	a.plain.Merge(plain)
	return true
}

// all returns the annotations of the whole query.
func (a *runAnnotations) all() (all annotations.Annotations) {
	all.Merge(a.plain)
	return all.Merge(a.merged)
}
