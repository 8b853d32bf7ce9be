package engine

import (
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/resultcache"
)

// runAnnotations merges the PromQL annotations of runs of steps that were evaluated separately.
type runAnnotations struct {
	plain annotations.Annotations // annotations without step times
	dated []resultcache.TimedAnnotation
}

// add adds the annotations of one run.
func (a *runAnnotations) add(plain annotations.Annotations, dated []resultcache.TimedAnnotation) {
	a.plain.Merge(plain)
	a.dated = append(a.dated, dated...)
}

// all returns the annotations of the whole query.
func (a *runAnnotations) all() (all annotations.Annotations) {
	all.Merge(a.plain)
	for _, d := range a.dated {
		d.AddTo(&all)
	}
	return all
}
