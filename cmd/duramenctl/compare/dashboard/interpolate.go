package dashboard

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// maxExprBytes bounds an expression. Chained variables can grow exponentially.
const maxExprBytes = 1 << 20

var referencePattern = regexp.MustCompile(`\$(\w+)|\[\[(\w+)(?::(\w+))?\]\]|\$\{([\w.]+)(?::([^}]+))?\}`)

// reference is $name, ${name:format} or [[name:format]] at the bytes [start, end) of a text.
type reference struct {
	name, format string
	start, end   int
}

func findReferences(s string) (all []reference) {
	for _, at := range referencePattern.FindAllStringIndex(s, -1) {
		m := referencePattern.FindStringSubmatch(s[at[0]:at[1]])
		all = append(all, reference{cmp.Or(m[1], m[2], m[4]), cmp.Or(m[3], m[5]), at[0], at[1]})
	}
	return all
}

// option is one choice of a variable.
type option struct{ text, value string }

// value is the state of a resolved variable.
type value struct {
	selected []option
	multi    bool   // true if Grafana escapes the values for a regular expression
	all      string // custom value of "All", which replaces selected and is never escaped
}

func single(s string) value { return value{selected: []option{{s, s}}} }

// render formats v. The empty format is the default of Grafana's Prometheus data source.
func (v value) render(format string) (string, error) {
	if v.all != "" {
		return v.all, nil
	}
	var values, texts []string
	for _, o := range v.selected {
		values, texts = append(values, o.value), append(texts, o.text)
	}
	raw := func(s string) string { return s }
	join := func(escape func(string) string, before, separator, after string) (string, error) {
		for i := range values {
			values[i] = escape(values[i])
		}
		if len(values) == 1 {
			return values[0], nil
		}
		return before + strings.Join(values, separator) + after, nil
	}
	quote := func(mark, escaped string) func(string) string {
		return func(s string) string { return mark + strings.ReplaceAll(s, mark, escaped) + mark }
	}

	switch name, argument, _ := strings.Cut(format, ":"); name {
	case "":
		if !v.multi {
			return join(escapeString, "", "|", "")
		}
		return join(func(s string) string { return escapeString(regexp.QuoteMeta(s)) }, "(", "|", ")")
	case "regex":
		return join(regexp.QuoteMeta, "(", "|", ")")
	case "pipe":
		return join(raw, "", "|", "")
	case "raw", "csv", "value", "join":
		return join(raw, "", cmp.Or(argument, ","), "")
	case "glob":
		return join(raw, "{", ",", "}")
	case "doublequote":
		return join(quote(`"`, `\"`), "", ",", "")
	case "singlequote":
		return join(quote(`'`, `\'`), "", ",", "")
	case "percentencode":
		escape := func(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }
		return join(escape, "%7B", "%2C", "%7D")
	case "text":
		return strings.Join(texts, " + "), nil
	case "json":
		var subject any = values
		if !v.multi && len(values) == 1 {
			subject = values[0]
		}
		data, err := json.Marshal(subject)
		return string(data), err
	case "date":
		if ms, err := strconv.ParseInt(strings.Join(values, ","), 10, 64); err == nil && argument == "seconds" {
			return strconv.FormatInt(ms/1000, 10), nil
		}
	}
	return "", fmt.Errorf("the variable format %q is not supported", format)
}

func escapeString(s string) string {
	quoted := strconv.Quote(s)
	return quoted[1 : len(quoted)-1]
}

// interpolate replaces the references in s. defaultFormat applies to references without a format.
func interpolate(s, defaultFormat string, lookup func(name string) (value, error)) (string, error) {
	var out strings.Builder
	var quotes quoteTracker
	done := 0
	for _, r := range findReferences(s) {
		quotes.advance(s, r.start)
		// label_replace refers to capture groups with the same syntax.
		isGroup := r.name[0] >= '0' && r.name[0] <= '9' || strings.Contains(s, "<"+r.name+">")
		v, err := lookup(r.name)
		if isUndefined(err) && (isGroup || quotes.open == '#') {
			continue
		}
		if err != nil {
			return "", err
		}
		format := cmp.Or(r.format, defaultFormat)
		if format == "" && !v.multi && quotes.open == 0 {
			format = "raw" // The value is a part of the query, such as a list of matchers.
		}
		rendered, err := v.render(format)
		if err != nil {
			return "", err
		}
		out.WriteString(s[done:r.start])
		out.WriteString(rendered)
		if done = r.end; out.Len() > maxExprBytes {
			return "", fmt.Errorf("the query exceeds %d MiB; select fewer values with -var", maxExprBytes>>20)
		}
	}
	return out.String() + s[done:], nil
}

// quoteTracker finds the strings and comments of PromQL.
type quoteTracker struct {
	position int
	open     byte // the quotation mark or '#' that is open at position, or 0
}

func (q *quoteTracker) advance(s string, to int) {
	for ; q.position < to; q.position++ {
		switch c := s[q.position]; {
		case q.open == 0 && strings.IndexByte("\"'`#", c) >= 0:
			q.open = c
		case q.open == '#' && c == '\n', q.open != '#' && c == q.open:
			q.open = 0
		case c == '\\' && (q.open == '"' || q.open == '\''):
			q.position++
		}
	}
}
