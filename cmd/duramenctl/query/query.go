// Package query implements the "duramenctl query" command, which Command returns. The command sends
// an instant or range PromQL query to a server and prints the result as a table, JSON, CSV or a
// text plot. It evaluates nothing locally: all values, warnings and query errors come from the
// server.
package query

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings/duration"
)

const apiPath = "/prometheus/api/v1"

// queryFlags holds the flags of "duramenctl query".
type queryFlags struct {
	server               cli.Server
	at, start, end, step string
	format               string
	width, height        int
	timeout              time.Duration
	failEmpty            bool
}

func (s *queryFlags) registerFlags(f *flag.FlagSet) {
	s.server.RegisterFlags(f)
	f.StringVar(&s.at, "time", "now",
		"Evaluation time of an instant query, such as now, -1h, 2026-07-30T12:00:00Z or a Unix\ntimestamp in seconds.")
	f.StringVar(&s.start, "start", "", "Start time of a range query, in the same format as -time. Defaults to 1 hour "+
		"before -end.\nSetting -start, -end or -step makes the query a range query.")
	f.StringVar(&s.end, "end", "", "End time of a range query, in the same format as -time. Defaults to now.")
	f.StringVar(&s.step, "step", "",
		"Resolution step of a range query, such as 30s. The default yields about 60 points, or one\npoint per "+
			"column of a plot.")
	f.StringVar(&s.format, "format", "table", "Output format: table, json (the unmodified API response), csv or plot.")
	f.IntVar(&s.width, "width", 0, "Width of a plot in columns. 0 means the width of the terminal.")
	f.IntVar(&s.height, "height", defaultHeight, "Height of a plot in rows.")
	duration.Var(f, &s.timeout, "timeout", 2*time.Minute, "Query timeout.")
	f.BoolVar(&s.failEmpty, "fail-empty", false, "Exit with code 3 if the result is empty.")
}

// Command returns the "query" command.
func Command() cli.Command {
	var s queryFlags
	return cli.Command{
		Name:    "query",
		Args:    "[flags] EXPRESSION",
		Summary: "run a PromQL query and print the result as a table, JSON, CSV or plot",
		Long:    "Warnings and info annotations in the response are printed to standard error.",
		Example: `duramenctl query 'up'
duramenctl query -start=-6h -format=plot 'sum(rate(http_requests_total[5m]))'
duramenctl query -tenant=team-a -start=-1d -end=now -step=5m -format=csv 'up' > up.csv
duramenctl query -- '-up'`,
		Flags: s.registerFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			return run(ctx, env, s, args, time.Now())
		},
	}
}

func run(ctx context.Context, env cli.Env, s queryFlags, args []string, now time.Time) error {
	if len(args) != 1 {
		return cli.Usagef("expected one quoted PromQL expression, got %d arguments", len(args))
	}
	if !slices.Contains([]string{"table", "json", "csv", "plot"}, s.format) {
		return cli.Usagef("-format must be table, json, csv or plot, got %q", s.format)
	}
	s.width = cmp.Or(s.width, env.Width, defaultWidth)
	if s.width < minWidth || s.height < minHeight || s.width > maxSide || s.height > maxSide {
		return cli.Usagef("invalid plot size -width=%d -height=%d: width must be between %d and %d, height "+
			"between %d and %d", s.width, s.height, minWidth, maxSide, minHeight, maxSide)
	}

	path, form, rng, err := s.request(args[0], now)
	if err != nil {
		return err
	}

	// Wait slightly longer than the query timeout, so that the server reports the timeout.
	ctx, cancel := context.WithTimeout(ctx, s.timeout+5*time.Second)
	defer cancel()
	resp, err := s.server.Request(ctx, path, form)
	if err != nil {
		return err
	}
	value, err := decode(env, resp)
	if err != nil {
		return err
	}

	switch s.format {
	case "csv":
		err = writeCSV(env.Stdout, value)
	case "plot":
		err = writePlot(env, value, rng, s.width, s.height)
	case "json":
		_, err = fmt.Fprintln(env.Stdout, strings.TrimSuffix(string(resp.Body), "\n"))
	default:
		err = writeTable(env.Stdout, value)
	}

	empty := true
	eachSample(value, func(model.Metric, model.Time, string) { empty = false })
	if err == nil && s.failEmpty && empty {
		err = cli.CheckFailed(errors.New("query returned no series"))
	}
	return err
}

// decode returns the result of a query API response and prints its warnings and infos to
// env.Stderr. If the response reports an error, decode returns the server's error type and message.
func decode(env cli.Env, resp cli.Response) (model.Value, error) {
	var body struct {
		Status string
		Data   struct {
			ResultType string
			Result     json.RawMessage
		}
		ErrorType, Error string
		Warnings, Infos  []string
	}
	if err := json.Unmarshal(resp.Body, &body); err != nil || body.Status == "" {
		if resp.Status == http.StatusOK {
			return nil, errors.Join(errors.New("response is not from a Prometheus query API; check -url"), err)
		}
		return nil, resp.Error()
	}

	for _, w := range body.Warnings {
		fmt.Fprintf(env.Stderr, "warning: %s\n", w)
	}
	for _, i := range body.Infos {
		fmt.Fprintf(env.Stderr, "info: %s\n", i)
	}

	if body.Status != "success" {
		return nil, fmt.Errorf("%s: %s", body.ErrorType, body.Error)
	}
	read := map[string]func([]byte) (model.Value, error){
		"vector": unmarshalValue[model.Vector],
		"matrix": unmarshalValue[model.Matrix],
		"scalar": unmarshalValue[*model.Scalar],
		"string": unmarshalValue[*model.String],
	}[body.Data.ResultType]
	if read == nil {
		return nil, fmt.Errorf("unknown result type %q in the response", body.Data.ResultType)
	}
	return read(body.Data.Result)
}

func unmarshalValue[T model.Value](data []byte) (model.Value, error) {
	var v T
	err := json.Unmarshal(data, &v)
	return v, err
}

// queryRange is the time range and step of a range query. The zero value stands for an instant
// query.
type queryRange struct {
	start, end time.Time
	step       time.Duration
}

// defaultPoints is the default number of points per series in a range query. It keeps the printed
// output of a series to about one page.
const defaultPoints = 60

// request returns the API path, the parameters and the time range for the query expr. It builds a
// range query if -start, -end or -step is set, and an instant query otherwise.
func (s *queryFlags) request(expr string, now time.Time) (path string, form url.Values, r queryRange, err error) {
	form = url.Values{"query": {expr}, "timeout": {s.timeout.String()}}
	parseTime := func(flag, text string) (t time.Time) {
		if err == nil {
			if t, err = cli.ParseTime(text, now); err != nil {
				err = cli.Usagef("%s: %w", flag, err)
			}
		}
		return t
	}

	if s.timeout <= 0 {
		return "", nil, r, cli.Usagef("-timeout must be positive, got %s", s.timeout)
	}
	if s.start == "" && s.end == "" && s.step == "" {
		form.Set("time", formatSeconds(parseTime("-time", s.at)))
		return apiPath + "/query", form, r, err
	}

	if s.at != "now" {
		return "", nil, r, cli.Usagef("-time cannot be combined with -start, -end or -step")
	}
	r.end = parseTime("-end", cmp.Or(s.end, "now"))
	r.start = r.end.Add(-time.Hour)
	if s.start != "" {
		r.start = parseTime("-start", s.start)
	}

	points := defaultPoints
	if s.format == "plot" {
		points = s.width
	}
	r.step = defaultStep(r.end.Sub(r.start), points)
	if s.step != "" && err == nil {
		r.step, err = parseStep(s.step)
	}
	if err == nil && r.end.Before(r.start) {
		err = cli.Usagef("-end (%s) is before -start (%s)", formatTime(r.end), formatTime(r.start))
	}

	form.Set("start", formatSeconds(r.start))
	form.Set("end", formatSeconds(r.end))
	form.Set("step", fmt.Sprintf("%.3f", r.step.Seconds()))
	return apiPath + "/query_range", form, r, err
}

// parseStep parses the -step flag, which is a Prometheus duration or a number of seconds. A number
// is rounded to whole milliseconds.
func parseStep(text string) (time.Duration, error) {
	d, err := duration.Parse(text)
	if seconds, notNumber := strconv.ParseFloat(text, 64); notNumber == nil {
		d, err = 0, nil
		if math.Abs(seconds) < math.MaxInt32 {
			d = time.Duration(math.Round(seconds*1000)) * time.Millisecond
		}
	}
	if err != nil || d <= 0 {
		return 0, cli.Usagef(
			"-step: invalid step %q: must be a positive duration such as 30s or 5m, or a number of seconds", text)
	}
	return d, nil
}

// defaultStep returns a step, in whole seconds, that divides span into about the given number of
// points.
func defaultStep(span time.Duration, points int) time.Duration {
	s := span / time.Duration(max(points, 1))
	return max(s.Truncate(time.Second), time.Second)
}

// formatSeconds formats t for the query API as a Unix timestamp with millisecond precision.
func formatSeconds(t time.Time) string {
	return strconv.FormatFloat(float64(t.UnixMilli())/1000, 'f', 3, 64)
}
