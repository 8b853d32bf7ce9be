package templates

import (
	"context"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/template"
)

// allowedFunctions lists the functions of text/template and Prometheus that a template may call. The
// cost of a function must be linear in the size of its arguments, unless chargeCall estimates it.
const allowedFunctions = `and call eq ge gt html index js le len lt ne not or print printf println slice urlquery
	args externalURL first graphLink humanize humanize1024 humanizeDuration humanizePercentage humanizeTimestamp
	label match now parseDuration pathPrefix query reReplaceAll safeHtml sortByLabel stripDomain stripPort strvalue
	tableLink title toDuration toLower toTime toUpper urlQueryEscape value`

// allowedMembers returns the fields and methods of a type that a template may use. A method must not
// modify its receiver, and must have a constant cost. The exceptions are Time.Format, whose result is
// charged, and FloatHistogram.String (see costBudget.chargeStringCalls).
func allowedMembers(t reflect.Type) []string {
	return strings.Fields(map[string]string{
		dataType().String(): "ExternalLabels ExternalURL Labels Value",
		"template.sample":   "Labels Value",

		"histogram.FloatHistogram": `Count CounterResetHint CustomValues NegativeBuckets NegativeSpans PositiveBuckets
			PositiveSpans Schema Size String Sum UsesCustomBuckets ZeroBucket ZeroCount ZeroThreshold`,
		"histogram.Bucket[float64]": "Count FractionBelow Index Lower LowerInclusive String Upper UpperInclusive",
		"histogram.Span":            "Length Offset",

		"time.Time": `Add AddDate After Before Compare Day Equal Format GoString Hour In IsDST IsZero Local Location
			MarshalJSON MarshalText Minute Month Nanosecond Round Second String Sub Truncate UTC Unix UnixMicro
			UnixMilli UnixNano Weekday Year YearDay`,
		"time.Duration": "Abs Hours Microseconds Milliseconds Minutes Nanoseconds Round Seconds String Truncate",
		"time.Location": "String",
		"time.Month":    "String",
		"time.Weekday":  "String",
	}[t.String()])
}

// dataType returns the type of the initial value of "." in a template.
func dataType() reflect.Type {
	return reflect.TypeOf(template.AlertTemplateData(nil, nil, "", promql.Sample{}))
}

// functionNames returns allowedFunctions in the format of the template parser.
var functionNames = sync.OnceValue(func() map[string]any {
	names := map[string]any{}
	for name := range strings.FieldsSeq(allowedFunctions) {
		names[name] = true
	}
	return names
})

// unlistedMembers returns the names of all fields and methods that a template could reach, but that
// allowedMembers omits. The names come from reflection, so they include the additions of a library
// upgrade. A template may use such a name only as a map key, because a label can have any name.
var unlistedMembers = sync.OnceValue(func() map[string]bool {
	unlisted, seen := map[string]bool{}, map[reflect.Type]bool{}
	var visit func(reflect.Type)
	visit = func(t reflect.Type) {
		if seen[t] {
			return
		}
		seen[t] = true
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			visit(t.Elem())
		}
		for name, result := range members(t) {
			if slices.Contains(allowedMembers(t), name) {
				visit(result)
			} else {
				unlisted[name] = true
			}
		}
	}

	visit(dataType())
	visit(reflect.TypeFor[histogram.FloatHistogram]()) // The Value fields hide this type in an interface.
	for _, f := range functions(context.Background(), time.Time{}, nil, &url.URL{}) {
		visit(reflect.TypeOf(f).Out(0))
	}
	return unlisted
})

// members returns the result types of the fields and methods of t that text/template can evaluate.
func members(t reflect.Type) map[string]reflect.Type {
	found := map[string]reflect.Type{}
	if t.Kind() == reflect.Struct {
		for _, field := range reflect.VisibleFields(t) {
			if field.IsExported() {
				found[field.Name] = field.Type
			}
		}
	}
	if t.Kind() != reflect.Interface {
		t = reflect.PointerTo(t)
	}
	for method := range t.Methods() {
		if f := method.Type; f.NumOut() == 1 || f.NumOut() == 2 && f.Out(1) == reflect.TypeFor[error]() {
			found[method.Name] = f.Out(0)
		}
	}
	return found
}

// requireLabels receives the value on which a template is about to evaluate a name from
// unlistedMembers. It fails unless that value is a label set.
func (a *costBudget) requireLabels(name string, receiver any) (map[string]string, error) {
	if set, ok := receiver.(map[string]string); ok {
		return set, nil
	}
	return nil, a.fail("method %s is not allowed in templates", name)
}
