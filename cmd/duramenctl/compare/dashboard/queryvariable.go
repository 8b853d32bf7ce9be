package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

var (
	errNoOptions = errors.New("cannot list the values (set the variable with -var)")

	variableFunction = regexp.MustCompile(`(?s)^(label_names|label_values|metrics|query_result)\s*\((.*)\)$`)
	regexLiteral     = regexp.MustCompile(`(?s)^/(.*)/([gimsuy]*)$`)
	firstNumber      = regexp.MustCompile(`\d+`)
)

// queryOptions returns the options of a variable of the type "query".
func (r *resolver) queryOptions(ctx context.Context, v *variable) ([]option, error) {
	query, err := r.expand(ctx, v.Query.text, "", nil)
	if err != nil {
		return nil, err
	}
	pattern, err := r.expand(ctx, string(v.Regex), "regex", nil)
	if err != nil {
		return nil, err
	}
	lines, err := r.fetch(ctx, "variable $"+v.Name, strings.TrimSpace(query))
	if err != nil {
		return nil, err
	}
	options, err := extractOptions(lines, pattern)
	sortOptions(options, string(v.Sort))
	return options, err
}

// fetch runs a variable query. It also adds a query for the comparison, because panels read only the selected
// values. That query reads samples, because the time precision of the label endpoints depends on the system.
func (r *resolver) fetch(ctx context.Context, name, query string) (lines []string, _ error) {
	function, argument := "", query
	if m := variableFunction.FindStringSubmatch(query); m != nil {
		function, argument = m[1], strings.TrimSpace(m[2])
	}

	var err error
	switch function {
	case "label_names":
		lines, err = r.Server.LabelNames(ctx, argument, r.Start, r.End)
	case "label_values":
		comma := strings.LastIndex(argument, ",")
		selector, label := strings.TrimSpace(argument[:max(comma, 0)]), strings.TrimSpace(argument[comma+1:])
		argument = selector
		lines, err = r.Server.LabelValues(ctx, strings.Trim(label, `"`), selector, r.Start, r.End)
		if selector != "" && err == nil {
			expr := fmt.Sprintf("group by (%s) (last_over_time(%s[%ds]))", label, selector, (r.End-r.Start)/1000)
			r.add(Query{Name: name, Expr: expr, Instant: true, Auxiliary: true})
		}
	case "metrics":
		pattern, invalid := regexp.Compile(argument)
		if invalid != nil {
			return nil, fmt.Errorf("%w: %w", errNoOptions, invalid)
		}
		lines, err = r.Server.LabelValues(ctx, model.MetricNameLabel, "", r.Start, r.End)
		lines = slices.DeleteFunc(lines, func(metric string) bool { return !pattern.MatchString(metric) })
	case "query_result":
		var result promapi.Result
		result, err = r.Server.Complete(ctx, promapi.Instant(argument, r.End))
		for _, s := range result.Series {
			lines = append(lines, fmt.Sprintf("%s %s %d", s.Name, s.Points[0], s.Points[0].T))
		}
		r.add(Query{Name: name, Expr: argument, Instant: true, Auxiliary: true})
	default:
		var series []promapi.Labels
		series, err = r.Server.Series(ctx, argument, r.Start, r.End)
		for _, s := range series {
			lines = append(lines, strings.ReplaceAll(s.String(), `", `, `",`))
		}
	}

	if promapi.IsFatal(err) {
		r.fatal = err
	}
	// An invalid variable only skips its panels. A limit or an outage must fail the comparison.
	if promapi.IsRejected(err) {
		if _, invalid := r.Parser.ParseExpr(argument); invalid == nil || argument == "" && function != "" {
			err = fmt.Errorf("%w: %w", promapi.ErrNoResult, err)
		}
	}
	return lines, err
}

// extractOptions applies the regular expression of a variable, and removes duplicates.
func extractOptions(lines []string, pattern string) (options []option, _ error) {
	limit := 1
	if m := regexLiteral.FindStringSubmatch(pattern); m != nil {
		pattern = m[1]
		for _, flag := range m[2] {
			switch flag {
			case 'g':
				limit = -1
			case 'i', 'm', 's':
				pattern = "(?" + string(flag) + ")" + pattern
			}
		}
	} else if pattern != "" {
		pattern = "^" + pattern + "$"
	}
	re, err := regexp.Compile(pattern)
	if err != nil { // JavaScript also supports lookahead and lookbehind.
		return nil, fmt.Errorf("%w: %w", errNoOptions, err)
	}

	seen := map[string]bool{}
	add := func(label, content string) {
		if !seen[content] {
			seen[content] = true
			options = append(options, option{label, content})
		}
	}
	for _, line := range lines {
		matches := re.FindAllStringSubmatch(line, limit)
		named := map[string]string{}
		for _, m := range matches {
			for i, name := range re.SubexpNames() {
				named[name] = cmp.Or(named[name], m[i])
			}
		}
		if content := cmp.Or(named["value"], named["text"]); content != "" {
			add(cmp.Or(named["text"], content), content)
			continue
		}
		for _, m := range matches {
			if len(m) > 1 {
				add(m[1], m[1])
			} else {
				add(line, line)
			}
		}
	}
	return options, nil
}

// sortOptions applies a sort order, which is a number in the classic schema and a name in schema v2.
func sortOptions(options []option, order string) {
	code, err := strconv.Atoi(order)
	if err != nil {
		code = 1 + slices.Index([]string{
			"alphabeticalAsc", "alphabeticalDesc", "numericalAsc", "numericalDesc",
			"alphabeticalCaseInsensitiveAsc", "alphabeticalCaseInsensitiveDesc", "naturalAsc", "naturalDesc",
		}, order)
	}
	pad := func(digits string) string { return fmt.Sprintf("%020s", digits) }
	var key func(string) string
	switch code {
	case 1, 2:
		key = func(s string) string { return s }
	case 3, 4:
		key = func(s string) string { return pad(firstNumber.FindString(s)) }
	case 5, 6:
		key = strings.ToLower
	case 7, 8:
		key = func(s string) string { return firstNumber.ReplaceAllStringFunc(strings.ToLower(s), pad) }
	default:
		return
	}
	slices.SortStableFunc(options, func(a, b option) int { return cmp.Compare(key(a.text), key(b.text)) })
	if code%2 == 0 {
		slices.Reverse(options)
	}
}
