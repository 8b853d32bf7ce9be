package resultcache

import (
	"errors"
	"reflect"
	"slices"

	"github.com/prometheus/prometheus/util/annotations"
)

// TimedAnnotation is a PromQL annotation (a warning or info message) whose text mentions the first
// and last query step that it applies to. Prometheus has only one annotation of this kind, which
// reports that histogram_quantile had to fix non-monotonic buckets.
type TimedAnnotation struct {
	Times

	annotation error // never modified
}

// ExtractTimedAnnotations removes from annos, and returns, the PromQL annotations that carry a time
// range. Currently, only the annotation about forced monotonicity in histogram_quantile has such a
// range. The ok result is false if a time range cannot be read.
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

// AddTo merges the annotation of one part of a range query into annos, the annotations of the whole query.
func (d TimedAnnotation) AddTo(annos *annotations.Annotations) {
	annos.Add(cloneAnnotation(d.annotation)) // Merging modifies the annotation.
}

// stillValid reports whether a cached PromQL annotation (a warning or info message) can be reused
// for a range query over s. The "runs" argument lists the time ranges that the query evaluates
// again instead of reading them from the cache. An annotation that overlaps one of them cannot be
// reused.
func (d TimedAnnotation) stillValid(s Steps, runs []Steps) bool {
	return s.Start <= d.Mint && d.Maxt <= s.End &&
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
