package templates

import (
	"context"
	"fmt"
	"math"
	"net/url"
	"reflect"
	"regexp/syntax"
	"slices"
	"strings"
	texttemplate "text/template"
	"time"

	amtemplate "github.com/prometheus/alertmanager/template"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/timestamp"
	"github.com/prometheus/prometheus/template"

	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

const (
	// maxCallBytes is the memory in bytes that one function call may use for its result.
	maxCallBytes = 4 << 20
	// maxPattern is the maximum length of a regular expression in bytes.
	maxPattern = 1000
	// valueSize is the size in bytes that is charged for a number or another fixed-size value.
	valueSize = 24
	// maxEscapeFactor is the maximum number of output bytes that fmt and the escaping functions
	// produce for one input byte.
	maxEscapeFactor = 12
)

// functions returns Prometheus' template functions, plus the text/template builtins that can
// produce large values. Prometheus does not export its functions, so they are obtained by
// reflection. This avoids keeping a copy of about forty functions, which would become outdated.
func functions(ctx context.Context, at time.Time, query template.QueryFunc, externalURL *url.URL) texttemplate.FuncMap {
	expander := template.NewTemplateExpander(ctx, "", "", nil, model.Time(timestamp.FromTime(at)),
		query, externalURL, nil)
	field := reflect.ValueOf(expander).Elem().FieldByName("funcMap")
	all := *reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Interface().(*texttemplate.FuncMap)
	all["print"], all["printf"], all["println"] = fmt.Sprint, fmt.Sprintf, fmt.Sprintln
	all["html"], all["js"], all["urlquery"] = texttemplate.HTMLEscaper, texttemplate.JSEscaper,
		texttemplate.URLQueryEscaper
	return all
}

// meter wraps the template function f so that the time and memory of each call count against the
// template's resource budget. The wrapper has the same parameters and result as f, and always has
// an additional error result.
func (a *costBudget) meter(name string, f any) any {
	return wrap(f, func(args []reflect.Value) error { return a.chargeCall(name, args) }, a.chargeResult)
}

// wrap returns a function that calls before, f and after, and that stops at the first error.
func wrap(f any, before func(args []reflect.Value) error, after func(result reflect.Value) error) any {
	function := reflect.ValueOf(f)
	t := function.Type()
	in := make([]reflect.Type, t.NumIn())
	for i := range in {
		in[i] = t.In(i)
	}
	out := []reflect.Type{t.Out(0), reflect.TypeFor[error]()}

	metered := func(args []reflect.Value) []reflect.Value {
		if err := before(args); err != nil {
			return []reflect.Value{reflect.Zero(out[0]), reflect.ValueOf(&err).Elem()}
		}
		var results []reflect.Value
		if t.IsVariadic() {
			results = function.CallSlice(args)
		} else {
			results = function.Call(args)
		}
		if len(results) == 2 && !results[1].IsNil() {
			return results
		}
		err := after(results[0])
		return []reflect.Value{results[0], reflect.ValueOf(&err).Elem()}
	}
	return reflect.MakeFunc(reflect.FuncOf(in, out, t.IsVariadic()), metered).Interface()
}

// check is applied to the result of a method call in an alert template. It charges the value
// against the template's resource budget and returns the value unchanged. It returns an error if a
// limit is exceeded.
func (a *costBudget) check(value any) (any, error) {
	return value, a.chargeResult(reflect.ValueOf(value))
}

// chargeCall estimates the cost of a template function call before the call runs, and deducts it
// from the template's resource budget. It returns an error if the budget is exhausted or the call
// could use too much memory.
func (a *costBudget) chargeCall(name string, args []reflect.Value) error {
	total := 0
	for _, arg := range args {
		total += printedSize(arg, 0)
	}
	if total > maxCallBytes/maxEscapeFactor {
		return a.fail("arguments of function %s are too large", name)
	}

	cost := functionTime + time.Duration(total)*byteTime
	switch name {
	case "printf":
		if maxFormattedSize(args[0].String(), args[1]) > maxCallBytes {
			return a.fail("result of function %s could be too large", name)
		}
		// Package fmt searches the rest of the format for the end of each index.
		cost += time.Duration(strings.Count(args[0].String(), "[")*args[0].Len()) * time.Nanosecond
	case "match", "reReplaceAll":
		pattern, text := args[0].String(), args[len(args)-1].String()
		if len(pattern) > maxPattern {
			return a.fail("regular expression of function %s exceeds the limit of %d bytes", name, maxPattern)
		}
		if name == "reReplaceAll" && 2*(len(text)+1)*(args[1].Len()+1) > maxCallBytes {
			return a.fail("result of function %s could be too large", name)
		}
		var compiling regexcost.Budget
		if err := compiling.Add(pattern); err != nil {
			return a.fail("function %s: %v", name, err)
		}
		cost += time.Duration(compiling.Work()) + matchTime(pattern, len(text), name == "reReplaceAll")
	}
	return a.spend(cost, 0)
}

// chargeResult counts the size of a template function's result against the template's time and
// memory limits. It returns an error if the result is too large.
func (a *costBudget) chargeResult(value reflect.Value) error {
	for value.Kind() == reflect.Interface {
		value = value.Elem()
	}

	size := valueSize
	switch value.Kind() {
	case reflect.String, reflect.Map, reflect.Slice:
		size = printedSize(value, 0)
		if size > maxText && value.Kind() != reflect.Slice || size > maxCallBytes {
			return a.fail("intermediate value exceeds the limit of %d bytes", maxText)
		}
		// The error of a comparison prints its operands without metering.
		const maxNested = maxCallBytes / maxEscapeFactor
		nested := nestedSampleSize(value)
		if nested > maxNested {
			return a.fail("intermediate value exceeds the limit of %d bytes", maxNested)
		}
		return a.spend(time.Duration(size+nested)*byteTime, size)
	}
	return a.spend(time.Duration(size)*byteTime, size)
}

// followedPointers lists the nested pointers whose targets count as printed. A histogram has a String method.
// Package fmt prints the other targets if the verb is not valid for a pointer.
var followedPointers = []reflect.Type{
	reflect.TypeFor[*histogram.FloatHistogram](), reflect.TypeFor[*amtemplate.Data](),
	reflect.TypeFor[*time.Location](),
}

// printedSize estimates the number of bytes that value has when printed. Nested pointers are not
// followed, because fmt prints them as addresses. The exceptions are in followedPointers.
func printedSize(value reflect.Value, depth int) int {
	size := valueSize
	switch value.Kind() {
	case reflect.String:
		return value.Len()
	case reflect.Interface:
		return printedSize(value.Elem(), depth)
	case reflect.Pointer:
		if !value.IsNil() && (depth == 0 || slices.Contains(followedPointers, value.Type())) {
			return printedSize(value.Elem(), 1)
		}
	case reflect.Struct:
		for _, field := range value.Fields() {
			size += printedSize(field, depth+1)
		}
	case reflect.Slice:
		if value.Type().Elem().Kind() == reflect.Uint8 {
			return value.Len()
		}
		for i := 0; i < value.Len() && size <= maxCallBytes; i++ {
			element := value.Index(i)
			if element.Kind() == reflect.Pointer && depth == 0 {
				// Functions read only the labels of the samples in a query result.
				size += 2*valueSize + printedSize(element.Elem().FieldByName("Labels"), 1)
				continue
			}
			size += max(1, printedSize(element, depth))
		}
	case reflect.Map:
		for entries := value.MapRange(); size <= maxCallBytes && entries.Next(); {
			size += printedSize(entries.Key(), depth+1) + printedSize(entries.Value(), depth+1) + 2
		}
	}
	return size
}

// maxFormattedSize returns an upper bound for the number of bytes that fmt.Sprintf produces for
// format and args. It assumes that each verb may print any argument and pad each of its elements.
func maxFormattedSize(format string, args reflect.Value) int {
	const verbBytes = 640 // the digits of the largest complex number, or the error texts of a malformed verb
	largest, elements, widest := 0, 1, 0
	hasStar := strings.Contains(format, "*")
	for i := range args.Len() {
		arg := args.Index(i).Elem()
		size := printedSize(arg, 0) + nestedSampleSize(arg)
		largest = max(largest, size)
		switch arg.Kind() {
		case reflect.Slice, reflect.Map, reflect.Pointer, reflect.Struct, reflect.Complex128:
			elements = max(elements, size)
		}
		switch { // An integer of any type can be a width.
		case arg.CanInt() && hasStar:
			widest = max(widest, int(min(max(arg.Int(), -arg.Int()), 1e6)))
		case arg.CanUint() && hasStar:
			widest = max(widest, int(min(arg.Uint(), 1e6)))
		}
	}

	verbs, width, inVerb := 0, 0, false
	for _, c := range []byte(format) {
		switch {
		case c == '%': // In a malformed format, the previous verb may have ended earlier.
			inVerb, width = true, 0
			verbs++
		case inVerb && c >= '0' && c <= '9':
			width = min(width*10+int(c-'0'), 1e8)
			widest = max(widest, width)
		case inVerb && strings.IndexByte("+-# .*[]", c) >= 0:
			width = 0
		default:
			inVerb = false
		}
	}
	perVerb := min(verbBytes+maxEscapeFactor*largest+widest*elements, math.MaxInt32) // The product must not overflow.
	return len(format) + maxEscapeFactor*printedSize(args, 0) + verbs*perVerb
}

// nestedSampleSize returns the size of the samples in a map from the function args. Package fmt prints them instead
// of their addresses if the verb is not valid for a pointer.
func nestedSampleSize(m reflect.Value) (size int) {
	if m.Kind() != reflect.Map || m.Type().Elem().Kind() != reflect.Interface {
		return 0
	}
	for entries := m.MapRange(); size <= maxCallBytes && entries.Next(); {
		switch value := entries.Value().Elem(); value.Kind() {
		case reflect.Map:
			size += valueSize + nestedSampleSize(value)
		case reflect.Slice, reflect.Pointer:
			size += printedSize(value, 0)
		}
	}
	return size
}

// shortText is the length up to which the repeated searches of reReplaceAll are not charged.
const shortText = 256

// matchTime estimates the time to search a text of n bytes. If all is true, a search starts after each match.
// With a pattern such as a*b|a, each of these searches reads the rest of the text.
func matchTime(pattern string, n int, all bool) time.Duration {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return 0
	}
	cost := time.Duration(1+regexcost.Instructions(parsed)) * (functionTime + time.Duration(n)*byteTime/2)
	if all && n > shortText {
		steps := regexcost.Steps(pattern) * n / regexcost.ValueBytes
		cost += time.Duration(steps*n/2) * byteTime / 4
	}
	return cost
}
