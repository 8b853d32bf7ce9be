package templates

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	texttemplate "text/template"
	"time"
	"unicode/utf8"

	amtemplate "github.com/prometheus/alertmanager/template"
)

// notificationFunctions lists the functions that a notification template may call. The cost of a function
// must be linear in the size of its arguments, unless Renderer.chargeCall estimates it.
const notificationFunctions = `and call eq ge gt index le len lt ne not or slice html js print printf println urlquery
	addDuration append base64decode base64encode date dict humanizeDuration join list match mustToDate now
	reReplaceAll routeLabels safeHtml safeUrl since stringSlice title toDate toJson toLower toUpper trimSpace tz
	urlUnescape grafanaExploreURL queryFromGeneratorURL tenantID`

const (
	maxValueDepth = 64 // of lists and dictionaries, counting the interface around each element

	scanTime    = 2 * time.Nanosecond   // for reading one byte
	elementTime = 100 * time.Nanosecond // for visiting or copying one element of a collection

	// These constants are the cost of loading a time zone from its file.
	zoneTime  = 100 * time.Microsecond
	zoneBytes = 4 << 10

	// A time counts as a small value, but toDate and tz accept zone names of any length.
	maxZoneAbbreviation, maxZoneName = 8, 48
)

func (r *Renderer) meteredFunctions() map[string]any {
	all := maps.Clone(amtemplate.DefaultFuncs)
	maps.Copy(all, map[string]any{
		"print": fmt.Sprint, "printf": fmt.Sprintf, "println": fmt.Sprintln,
		"html": texttemplate.HTMLEscaper, "js": texttemplate.JSEscaper, "urlquery": texttemplate.URLQueryEscaper,

		// Appending in place could make a list contain itself. Printing such a list overflows the stack.
		"append":                func(list []any, more ...any) []any { return append(slices.Clip(list), more...) },
		"routeLabels":           r.options.RouteLabel,
		"tenantID":              func() string { return r.options.Tenant },
		"grafanaExploreURL":     exploreLink,
		"queryFromGeneratorURL": generatorQuery,
	})
	for name, f := range all {
		all[name] = wrap(f, func(args []reflect.Value) error { return r.chargeCall(name, args) }, r.chargeResult)
	}

	maps.Copy(all, map[string]any{
		enterFunction: r.enter, leaveFunction: r.leave, iterationFunction: r.iterate,
		methodFunction: r.checkMethod, compareFunction: r.chargeComparison, rangeFunction: r.chargeRange,
		printFunction: func(v any) (any, error) { return v, r.chargeValues("print", v) },
	})
	return all
}

// chargeCall charges a call before it runs, and reserves its temporary memory.
func (r *Renderer) chargeCall(name string, args []reflect.Value) error {
	m := measurement{dataSizes: r.dataSizes, limit: 2*maxCallBytes + 4*r.options.AlertBytes}
	for _, arg := range args {
		m.add(arg, 0)
	}
	if name == "join" {
		if list := reflect.ValueOf(args[1].Interface()); list.Kind() == reflect.Slice {
			m.size += list.Len() * (args[0].Len() + valueSize)
		}
	}
	if err := r.spend(functionTime+m.cost, 0); err != nil {
		return err
	}
	if m.size > m.limit {
		return fmt.Errorf("arguments of %s exceed the limit of size or nesting", name)
	}

	temporary, kept, cost := 3*m.size, 0, time.Duration(m.size)*byteTime
	switch name {
	case "list", "append", "dict", "stringSlice": // The result shares the memory of the arguments.
		return nil
	case "tz":
		cost += zoneTime
		kept = zoneBytes
	case "printf", "match", "reReplaceAll":
		if err := r.budget.chargeCall(name, args); err != nil {
			return err
		}
		temporary = 2 * maxCallBytes
		if name == "printf" {
			temporary = 2 * maxFormattedSize(args[0].String(), args[1])
		}
	}
	return cmp.Or(r.spend(cost, kept), r.reserve(temporary))
}

// chargeValues charges an operation that costs as much as a call of the named function.
func (r *Renderer) chargeValues(name string, values ...any) error {
	args := make([]reflect.Value, len(values))
	for i, v := range values {
		args[i] = reflect.ValueOf(v)
	}
	return r.chargeCall(name, args)
}

// chargeResult charges the memory of a new value, without the values that it refers to.
func (r *Renderer) chargeResult(v reflect.Value) error {
	size := valueSize
	switch v.Kind() {
	case reflect.String:
		size += v.Len()
	case reflect.Slice:
		size += v.Cap() * int(v.Type().Elem().Size())
	case reflect.Map:
		size += max(2*v.Len(), 8) * entryBytes
	case reflect.Struct:
		t, _ := reflect.TypeAssert[time.Time](v)
		short, _ := t.Zone()
		if len(short) > maxZoneAbbreviation || t.Location() != time.Local && len(t.Location().String()) > maxZoneName {
			return errors.New("the name of the time zone is too long")
		}
	}
	return r.spend(time.Duration(size)*scanTime, size)
}

func (r *Renderer) chargeComparison(operand any) (any, error) {
	cost := functionTime
	switch v := reflect.ValueOf(operand); v.Kind() {
	case reflect.String:
		cost += time.Duration(v.Len())
	case reflect.Struct:
		return operand, r.chargeValues("list", operand)
	}
	return operand, r.spend(cost, 0)
}

// chargeRange charges the sorting of a map, which also precedes a loop that ends early.
func (r *Renderer) chargeRange(collection any) (any, error) {
	cost := functionTime
	if v := reflect.ValueOf(collection); v.Kind() == reflect.Map {
		for key := range v.Seq() {
			cost += 2*functionTime + time.Duration(key.Len())*scanTime
		}
	}
	return collection, r.spend(cost, 0)
}

// checkMethod receives the value on which a template is about to evaluate a name. If the name is a method, it
// charges or rejects the call. The result is not addressable, which hides the methods that modify their receiver.
func (r *Renderer) checkMethod(name string, receiver any) (any, error) {
	v := reflect.ValueOf(receiver)
	if !v.IsValid() || !v.MethodByName(name).IsValid() {
		return receiver, nil
	}

	t := reflect.Indirect(v).Type()
	switch t.Name() + "." + name {
	case "Strings.Join", "KV.Remove", "Time.Format", "KV.String", "Pairs.String":
		return meteredReceiver{r, receiver}, nil
	case "Alerts.Firing", "Alerts.Resolved", "Pairs.Names", "Pairs.Values":
		return receiver, r.spend(time.Duration(v.Len())*4*elementTime, 2*v.Len()*int(t.Elem().Size()))
	case "KV.SortedPairs", "KV.Names", "KV.Values":
		_, err := r.chargeRange(receiver)
		return receiver, cmp.Or(err, r.spend(0, v.Len()*entryBytes))
	}
	if !slices.Contains(allowedMembers(t), name) {
		return nil, fmt.Errorf("method %s is not allowed in templates", name)
	}
	return receiver, r.spend(iterationTime, maxScalarSize)
}

// meteredReceiver replaces the receiver of a method whose cost depends on its argument or its result.
type meteredReceiver struct {
	renderer *Renderer
	value    any
}

// Join meters Strings.Join.
func (m meteredReceiver) Join(separator string) (any, error) {
	return m.call("join", separator, func() any { return m.value.(amtemplate.Strings).Join(separator) })
}

// Remove meters KV.Remove.
func (m meteredReceiver) Remove(keys []string) (any, error) {
	return m.call("Remove", keys, func() any { return m.value.(amtemplate.KV).Remove(keys) })
}

// Format meters Time.Format.
func (m meteredReceiver) Format(layout string) (any, error) {
	return m.call("Format", layout, func() any { return m.value.(time.Time).Format(layout) })
}

// String meters KV.String and Pairs.String.
func (m meteredReceiver) String() (any, error) {
	return m.call("String", nil, func() any { return m.value.(fmt.Stringer).String() })
}

func (m meteredReceiver) call(name string, argument any, method func() any) (any, error) {
	if err := m.renderer.chargeValues(name, argument, m.value); err != nil {
		return nil, err
	}
	result := method()
	return result, m.renderer.chargeResult(reflect.ValueOf(result))
}

// measurement estimates the size of values as escaped text. It stops at its limit, because lists that
// share their elements can have an exponential size.
type measurement struct {
	size, limit int
	cost        time.Duration // of the measurement itself
	// dataSizes is a cache for templates that put the whole data into a dictionary for each alert.
	dataSizes map[*amtemplate.Data]int
}

func (m *measurement) add(v reflect.Value, depth int) {
	const punctuation = 4
	m.size += punctuation
	m.cost += elementTime
	if depth > maxValueDepth {
		m.size += m.limit
	}
	if m.size > m.limit {
		return
	}

	switch v.Kind() {
	case reflect.String:
		m.size += EscapedBytes(v.String())
		m.cost += time.Duration(v.Len()) * scanTime
	case reflect.Interface:
		m.add(v.Elem(), depth+1)
	case reflect.Pointer:
		m.addPointer(v)
	case reflect.Struct:
		for _, field := range v.Fields() {
			m.size += valueSize / 2 // for the name
			m.add(field, depth+1)
		}
	case reflect.Slice:
		for i := 0; i < v.Len() && m.size <= m.limit; i++ {
			m.add(v.Index(i), depth+1)
		}
	case reflect.Map:
		for entries := v.MapRange(); m.size <= m.limit && entries.Next(); {
			m.add(entries.Key(), depth+1)
			m.add(entries.Value(), depth+1)
		}
	default:
		m.size += valueSize / 2
	}
}

func (m *measurement) addPointer(v reflect.Value) {
	if v.Type() != reflect.TypeFor[*amtemplate.Data]() {
		m.size += valueSize // The only other pointer is a time zone.
		return
	}
	data := v.Interface().(*amtemplate.Data)
	if m.dataSizes[data] == 0 {
		whole := measurement{limit: m.limit}
		whole.add(v.Elem(), 0)
		m.dataSizes[data] = whole.size
	}
	m.size += m.dataSizes[data]
}

// EscapedBytes estimates the length of a text after escaping for JSON, HTML or email.
func EscapedBytes(text string) int {
	size, valid := len(text), utf8.ValidString(text)
	for _, c := range []byte(text) {
		switch {
		case c == '\n', c == '"', c == '\\', c == '=', c >= utf8.RuneSelf && valid:
			size += 2
		case c < ' ', c > '~', c == '<', c == '>', c == '&', c == '\'', c == '+':
			size += 5
		}
	}
	return size
}

// generatorQuery returns the PromQL expression in the generator URL of an alert.
func generatorQuery(link string) (string, error) {
	parsed, err := url.Parse(link)
	if err != nil {
		return "", err
	}
	if expr := parsed.Query().Get("g0.expr"); expr != "" {
		return expr, nil
	}
	return "", errors.New("generator URL has no parameter g0.expr")
}

// exploreLink returns a link to a range query in Grafana Explore. source is the UID of a data source.
func exploreLink(grafana, source, from, to, expr string) (string, error) {
	type object = map[string]any
	query := object{"refId": "A", "expr": expr, "datasource": object{"type": "prometheus", "uid": source}}
	pane := object{"datasource": source, "queries": []object{query}, "range": object{"from": from, "to": to}}
	panes, err := json.Marshal(object{"a": pane})
	parameters := url.Values{"schemaVersion": {"1"}, "panes": {string(panes)}}
	return strings.TrimSuffix(grafana, "/") + "/explore?" + parameters.Encode(), err
}
