package dashboard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
)

const (
	// allValues is the value that selects "All".
	allValues = "$__all"
	// scrapeInterval is a setting of the data source, which a dashboard does not contain. With Prometheus'
	// default, $__rate_interval covers enough samples at all common intervals.
	scrapeInterval = time.Minute
)

var (
	errUndefined = errors.New("is not defined")

	customOption = regexp.MustCompile(`(?:\\,|[^,])+`)
)

func isUndefined(err error) bool { return errors.Is(err, errUndefined) }

type variable struct {
	Name, Type, ValuesFormat        string
	Query                           variableQuery
	Datasource                      datasource
	Regex, AllValue, Sort, PluginID text
	Multi, IncludeAll               toggle
	Current                         selection
	Filters                         []filter
}

type resolution struct {
	value value
	err   error
}

// resolver resolves each variable when it is first used, so the order of the definitions is irrelevant.
type resolver struct {
	*Dashboard
	Options

	resolved map[string]resolution
	queries  []Query
	bytes    int   // total size of queries
	fatal    error // ends the resolution
}

// expand interpolates s. The values in scope override the variables of the dashboard.
func (r *resolver) expand(ctx context.Context, s, format string, scope map[string]value) (string, error) {
	return interpolate(s, format, func(name string) (value, error) {
		if v, ok := scope[name]; ok {
			return v, nil
		}
		return r.lookup(ctx, name)
	})
}

func (r *resolver) lookup(ctx context.Context, name string) (value, error) {
	if known, ok := r.resolved[name]; ok {
		return known.value, known.err
	}
	v := r.variable(name)
	if v == nil && r.Values[name] == nil {
		if builtIn, ok := r.builtIns(r.Step)[name]; ok {
			return builtIn, nil
		}
		return value{}, fmt.Errorf("variable $%s %w; set it with -var", name, errUndefined)
	}

	r.resolved[name] = resolution{err: errors.New("circular definition")}
	result, err := r.resolve(ctx, cmp.Or(v, &variable{Name: name}))
	if err != nil {
		err = fmt.Errorf("variable $%.100s: %w", name, err)
	}
	r.resolved[name] = resolution{result, err}
	return result, err
}

// builtIns returns the global variables of Grafana that the user has not set.
func (r *resolver) builtIns(interval time.Duration) map[string]value {
	number := func(n int64) value { return single(strconv.FormatInt(n, 10)) }
	rate, length := max(interval+scrapeInterval, 4*scrapeInterval), r.End-r.Start
	all := map[string]value{
		"__interval": single(model.Duration(interval).String()), "__interval_ms": number(interval.Milliseconds()),
		"__rate_interval": single(model.Duration(rate).String()), "__rate_interval_ms": number(rate.Milliseconds()),
		"__range": single(fmt.Sprintf("%ds", length/1000)), "__range_s": number(length / 1000),
		"__range_ms": number(length), "__from": number(r.Start), "__to": number(r.End),
		"__dashboard": single(r.title), "__dashboard.uid": single(r.uid),
	}
	for name := range r.Values {
		delete(all, name)
	}
	return all
}

func (r *resolver) resolve(ctx context.Context, v *variable) (value, error) {
	wanted := r.Values[v.Name]
	result := value{multi: bool(v.Multi || v.IncludeAll) || len(wanted) > 1}
	if wanted != nil && !slices.Contains(wanted, allValues) {
		result.selected = plainOptions(wanted)
		return result, nil
	}
	if wanted == nil {
		wanted = v.saved()
	}

	options, err := r.options(ctx, v)
	if err != nil {
		return result, err
	}
	for _, o := range options {
		if slices.Contains(wanted, o.value) {
			result.selected = append(result.selected, o)
		}
	}
	defaultsToAll := len(result.selected) == 0 && bool(v.IncludeAll) && !r.needsSingleValue(v.Name)
	switch {
	case slices.Contains(wanted, allValues) || defaultsToAll:
		result.selected, result.multi = options, true
		result.all, err = r.expand(ctx, string(v.AllValue), "raw", nil)
	case len(result.selected) == 0 && len(options) > 0:
		result.selected = options[:1]
	}
	if r.OnPartial != nil && v.Type != "interval" && len(result.selected) < len(options) {
		r.OnPartial(v.Name, len(result.selected), len(options))
	}
	if len(result.selected) == 0 { // As in Grafana, cluster="$cluster" then matches series without that label.
		result.selected = []option{{}}
	}
	if v.Type == "interval" && strings.HasPrefix(strings.Join(wanted, ""), "$__auto") {
		const steps = 30 // Grafana's default
		return single(fmt.Sprintf("%ds", max((r.End-r.Start)/1000/steps, 10))), nil
	}
	return result, err
}

// needsSingleValue reports whether a panel has the variable in an equality matcher, where "All" matches no series.
func (r *resolver) needsSingleValue(name string) bool {
	return slices.ContainsFunc(r.targets, func(t placedTarget) bool {
		expr := string(t.Expr)
		return !slices.Contains(t.repeats, name) && slices.ContainsFunc(findReferences(expr), func(r reference) bool {
			return r.name == name && strings.HasSuffix(expr[:r.start], `="`)
		})
	})
}

func (r *resolver) options(ctx context.Context, v *variable) (options []option, _ error) {
	saved := v.saved()
	switch v.Type {
	case "query":
		err := fmt.Errorf("%w: its data source has the type %q", errNoOptions, r.foreignType(v.Datasource))
		if r.foreignType(v.Datasource) == "" {
			options, err = r.queryOptions(ctx, v)
		}
		if errors.Is(err, errNoOptions) && len(saved) > 0 && !slices.Contains(saved, allValues) {
			return plainOptions(saved), nil
		}
		return options, err
	case "custom", "interval":
		list, err := r.expand(ctx, v.Query.text, "raw", nil)
		if err == nil && v.ValuesFormat == "json" {
			return jsonOptions(list)
		}
		for _, item := range customOption.FindAllString(list, -1) {
			label, content, ok := strings.Cut(strings.ReplaceAll(item, `\,`, ","), " : ")
			if !ok {
				content = label
			}
			options = append(options, option{strings.TrimSpace(label), strings.TrimSpace(content)})
		}
		if len(options) == 0 {
			options = plainOptions(saved)
		}
		return options, err
	case "constant", "textbox", "text":
		content := v.Query.text
		if len(saved) > 0 && (v.Type != "constant" || content == "") {
			content = saved[0]
		}
		content, err := r.expand(ctx, content, "raw", nil)
		return []option{{content, content}}, err
	default: // datasource, switch, groupby
		if len(saved) == 0 {
			return nil, errors.New("the dashboard has no saved value; set it with -var")
		}
		return plainOptions(saved), nil
	}
}

func (v *variable) saved() (values []string) {
	for _, t := range v.Current {
		values = append(values, string(t))
	}
	return values
}

func plainOptions(values []string) (options []option) {
	for _, v := range values {
		options = append(options, option{v, v})
	}
	return options
}

func jsonOptions(list string) (options []option, _ error) {
	var items []struct{ Text, Value text }
	if err := json.Unmarshal([]byte(list), &items); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoOptions, err)
	}
	for _, item := range items {
		options = append(options, option{string(cmp.Or(item.Text, item.Value)), string(item.Value)})
	}
	return options, nil
}
