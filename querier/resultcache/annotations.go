package resultcache

import (
	"errors"
	"reflect"
	"slices"

	"github.com/prometheus/prometheus/util/annotations"
)

// TimedAnnotation is a PromQL annotation that records the first and last step that it applies to.
// The only such annotation reports that histogram_quantile had to fix non-monotonic buckets. It
// also includes the affected buckets, the size of the fix, and a count of affected steps.
type TimedAnnotation struct {
	Times

	annotation error // never modified
}

// countedSteps is the number of trailing steps of a query that affect the count in a
// TimedAnnotation. After the first affected step, Prometheus' engine merges the annotation with
// itself at every step. This doubles the count each time, so earlier contributions overflow the
// 64-bit integer.
//
// If the engine is fixed to count correctly, countedSteps and NeedsFirstStep become unnecessary,
// and AddTo only has to merge.
const countedSteps = 64

// ExtractTimedAnnotations removes the annotations that record step times from annos and returns
// them. ok is false if the times of such an annotation cannot be read.
func ExtractTimedAnnotations(annos annotations.Annotations) (timed []TimedAnnotation, ok bool) {
	for text, anno := range annos {
		if !errors.Is(anno, annotations.HistogramQuantileForcedMonotonicityInfo) {
			continue
		}
		mint, first := intField(anno, "minTs")
		maxt, last := intField(anno, "maxTs")
		if !first || !last {
			return nil, false
		}
		timed = append(timed, TimedAnnotation{Times{mint, maxt}, cloneAnnotation(anno)})
		delete(annos, text)
	}
	return timed, true
}

// AddTo merges d into annos, the annotations of the whole query over s. d must come from the
// evaluation of a sub-range that ended at upTo. AddTo repeats the merge once per later step, so
// that the count in the annotation matches an uncached evaluation.
func (d TimedAnnotation) AddTo(annos *annotations.Annotations, upTo int64, s Steps) {
	var alone annotations.Annotations
	anno := cloneAnnotation(d.annotation) // merging modifies the annotation
	for range 1 + min((s.End-upTo)/s.Step, countedSteps) {
		alone.Add(anno)
	}
	annos.Merge(alone)
}

// NeedsFirstStep reports whether the first step of d must be evaluated and merged once more to get
// the count of an uncached evaluation. Prometheus' engine counts the first affected step half as
// much as later steps. That is wrong for d if an annotation in existing starts earlier.
func (d TimedAnnotation) NeedsFirstStep(s Steps, existing []TimedAnnotation) bool {
	return d.Mint+countedSteps*s.Step > s.End && slices.ContainsFunc(existing, func(o TimedAnnotation) bool { return o.Mint < d.Mint })
}

// stillValid reports whether the cached annotation can be reused for a query over s in which runs
// are evaluated again. All steps of d must lie within s, outside every run, and before the last
// countedSteps steps.
func (d TimedAnnotation) stillValid(s Steps, runs []Steps) bool {
	return s.Start <= d.Mint && d.Maxt+countedSteps*s.Step <= s.End &&
		!slices.ContainsFunc(runs, func(run Steps) bool { return run.Start <= d.Maxt && d.Mint <= run.End })
}

// intField reads the named integer field of an annotation by reflection, because Prometheus does
// not export the field. ok is false unless anno points to a struct with such a field.
func intField(anno error, name string) (n int64, ok bool) {
	fields := reflect.ValueOf(anno)
	if fields.Kind() != reflect.Pointer || fields.Elem().Kind() != reflect.Struct {
		return 0, false
	}
	fields = fields.Elem()
	found, ok := fields.Type().FieldByName(name)
	if !ok {
		return 0, false
	}
	field := fields.Field(found.Index[0]) // for a promoted field, this is the embedded struct, which CanInt rejects
	if !field.CanInt() {
		return 0, false
	}
	return field.Int(), true
}

// cloneAnnotation returns a shallow copy of anno, which must be a pointer.
func cloneAnnotation(anno error) error {
	out := reflect.New(reflect.TypeOf(anno).Elem())
	out.Elem().Set(reflect.ValueOf(anno).Elem())
	return out.Interface().(error) //nolint:forcetypeassert // The copy has the same type as anno.
}
