package compare

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/dashboard"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/querylog"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/report"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/verdict"
	"github.com/duramendb/duramen/cmd/duramenctl/rulefile"
)

const (
	// maxFileBytes bounds a dashboard or a rule file. Logs are streamed.
	maxFileBytes = 32 << 20
	// headBytes is the part of a file that determines its format.
	headBytes = 1 << 20

	byteOrderMark = "\xef\xbb\xbf"
)

var (
	// inputExtensions selects the files in a directory.
	inputExtensions = []string{".json", ".yaml", ".yml", ".rules", ".log", ".jsonl"}
	ruleFileKey     = regexp.MustCompile(`(?m)^(groups|kind|apiVersion):`)
	// embeddedQuery matches the key of a query in a ConfigMap, a GrafanaDashboard or a VMRule.
	embeddedQuery = regexp.MustCompile(`\bexpr\\?"?\s*:`)
)

// input is a parsed file. The queries of a dashboard are unknown until its variables are resolved.
type input struct {
	path      string
	dashboard *dashboard.Dashboard
	queries   []report.Query
}

func (in *input) add(name, expr string, instant bool, v verdict.Verdict) {
	in.queries = append(in.queries, report.Query{Source: in.path, Name: name, Expr: expr, Instant: instant, Verdict: v})
}

// addNote records a part of the file that needs no comparison in this run.
func (in *input) addNote(name, expr string, v verdict.Verdict) {
	in.add(name, expr, false, v)
	in.queries[len(in.queries)-1].Auxiliary = true
}

func skipped(format string, args ...any) verdict.Verdict {
	return verdict.Verdict{Status: verdict.Skipped, Message: fmt.Sprintf(format, args...)}
}

// readInputs parses all files, and reports all invalid files together.
func (c *command) readInputs(ctx context.Context, paths []string) (inputs []*input, _ error) {
	var problems []error
	var seen []os.FileInfo // Symbolic links can repeat files and form cycles.
	var visit func(path string, explicit bool)
	visit = func(path string, explicit bool) {
		info, err := os.Stat(path)
		if err != nil || slices.ContainsFunc(seen, func(s os.FileInfo) bool { return os.SameFile(s, info) }) {
			problems = append(problems, err)
			return
		}
		switch {
		case info.IsDir():
			seen = append(seen, info)
			entries, err := os.ReadDir(path)
			problems = append(problems, err)
			for _, entry := range entries {
				if !strings.HasPrefix(entry.Name(), ".") && ctx.Err() == nil {
					visit(filepath.Join(path, entry.Name()), false)
				}
			}
		case explicit || info.Mode().IsRegular() && slices.Contains(inputExtensions, filepath.Ext(path)):
			seen = append(seen, info)
			in := &input{path: path}
			inputs = append(inputs, in)
			problems = append(problems, c.read(ctx, in))
		default:
			c.warnf("%s: the file was ignored; pass it as an argument to read it", path)
		}
	}
	for _, path := range paths {
		visit(path, true)
	}
	if err := errors.Join(problems...); err != nil {
		return nil, err
	}

	for _, name := range slices.Sorted(maps.Keys(c.values)) {
		hasVariable := func(in *input) bool { return in.dashboard != nil && in.dashboard.HasVariable(name) }
		if !slices.ContainsFunc(inputs, hasVariable) {
			return nil, cli.Usagef("-var: no dashboard has the variable %q", name)
		}
	}
	return inputs, nil
}

// read detects the format of a file, which may be a pipe, and parses it.
func (c *command) read(ctx context.Context, in *input) error {
	f, err := os.Open(in.path)
	if err != nil {
		return err
	}
	defer f.Close()
	defer context.AfterFunc(ctx, func() { f.Close() })()
	r := bufio.NewReaderSize(f, headBytes)
	head, err := r.Peek(headBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	head = bytes.TrimSpace(bytes.TrimPrefix(head, []byte(byteOrderMark)))

	extension := filepath.Ext(in.path)
	isYAML := slices.Contains([]string{".yaml", ".yml", ".rules"}, extension) || ruleFileKey.Match(head)
	first, rest, _ := bytes.Cut(head, []byte("\n"))
	isJSONLines := len(rest) > 0 && json.Valid(first)
	isJSON := !isJSONLines && (extension == ".json" || extension != ".log" && bytes.HasPrefix(head, []byte("{")))
	if !isYAML && (!isJSON || querylog.HasQuery(string(first))) {
		return c.readLog(in, r)
	}

	content, err := io.ReadAll(io.LimitReader(r, maxFileBytes+1))
	if err != nil {
		return err
	}
	if len(content) > maxFileBytes {
		return fmt.Errorf("%s: the file exceeds %d MiB", in.path, maxFileBytes>>20)
	}
	content = bytes.TrimPrefix(content, []byte(byteOrderMark))
	if isYAML || isRuleJSON(content) {
		return c.readRules(in, content)
	}
	if in.dashboard, err = dashboard.Parse(content); err != nil {
		return fmt.Errorf("%s: invalid Grafana dashboard: %w", in.path, err)
	}
	return nil
}

func isRuleJSON(content []byte) bool {
	var top struct {
		Kind   string
		Groups json.RawMessage
	}
	return json.Unmarshal(content, &top) == nil &&
		(top.Groups != nil || top.Kind == "List" || strings.HasPrefix(top.Kind, "PrometheusRule"))
}

func (c *command) readRules(in *input, content []byte) error {
	file, err := rulefile.Reader{Foreign: true}.Parse(in.path, content)
	if err != nil {
		return err
	}
	if err := c.reportSkippedObjects(in.path, file.Skipped); err != nil {
		return err
	}
	tenants := slices.Sorted(strings.SplitSeq(c.old.Server.Tenant, "|"))
	for _, g := range file.Groups {
		var v verdict.Verdict
		if sources := g.Sources(); len(sources) > 0 && !slices.Equal(sources, tenants) {
			v = skipped("the group has source_tenants; compare it with -tenant='%s'", strings.Join(sources, "|"))
		}
		if len(g.Rules) == 0 {
			in.addNote(g.Name, "", skipped("the group has no rules"))
		}
		for _, r := range g.Rules {
			name := g.Name + "/" + cmp.Or(r.Record, r.Alert)
			if r.Expr == "" {
				return fmt.Errorf("%s: rule %q has no expression", in.path, name)
			}
			if expr := strings.TrimSpace(r.Expr); v.Status == verdict.Skipped {
				in.addNote(name, expr, v)
			} else {
				in.add(name, expr, false, v)
			}
		}
	}
	return nil
}

// reportSkippedObjects returns an error if an object has queries. It warns about the other objects, because
// they can hold a compressed dashboard or refer to a dashboard by URL.
func (c *command) reportSkippedObjects(path string, objects []rulefile.Skipped) error {
	var withQueries, kinds []string
	for _, o := range objects {
		if embeddedQuery.Match(o.YAML) {
			withQueries = append(withQueries, strings.TrimSpace(o.Kind+" "+o.Name))
		}
		kinds = append(kinds, o.Kind)
	}
	if len(withQueries) > 0 {
		return fmt.Errorf("%s: queries are inside an unsupported Kubernetes object (%.1000s); extract the JSON of the "+
			"dashboard, or the groups of the rules, and remove the object", path, strings.Join(withQueries, ", "))
	}
	if len(kinds) > 0 {
		slices.Sort(kinds)
		c.warnf("%s: Kubernetes objects of these kinds were ignored: %.1000s",
			path, strings.Join(slices.Compact(kinds), ", "))
	}
	return nil
}

func (c *command) readLog(in *input, r io.Reader) error {
	log, err := querylog.Read(r, c.old.Server.Tenant)
	if err != nil {
		return fmt.Errorf("%s: %w", in.path, err)
	}
	if len(log.Queries)+log.OtherTenants == 0 {
		return fmt.Errorf(`%s: no queries found; expected a Grafana dashboard, a rule file, a Prometheus query log `+
			`or "query stats" lines`, in.path)
	}
	for _, q := range log.Queries {
		in.add(fmt.Sprintf("line %d", q.Line), q.Expr, q.Instant, verdict.Verdict{})
	}
	if log.OtherTenants > 0 {
		in.addNote("other tenants", "", skipped("lines of other tenants: %d", log.OtherTenants))
	}
	if log.Malformed > 0 {
		in.addNote("malformed lines", "", skipped("truncated or invalid lines: %d", log.Malformed))
	}
	return nil
}

// resolve returns the queries of all inputs. A query that cannot be sent already has its verdict.
func (c *command) resolve(ctx context.Context, inputs []*input) (all []report.Query, _ error) {
	progress := cli.NewProgress(c.env, "resolve variables", int64(len(inputs)), "files")
	defer progress.Clear()
	found := 0
	for _, in := range inputs {
		if in.dashboard != nil {
			if err := c.resolveDashboard(ctx, in); err != nil {
				return nil, fmt.Errorf("%s: %w", in.path, err)
			}
		}
		if found += len(in.queries); len(in.queries) == 0 {
			in.addNote("file", "", skipped("the file has no panel queries or rules"))
		}
		all = append(all, in.queries...)
		progress.Add(1)
	}
	if found == 0 {
		return nil, fmt.Errorf("no queries found in the given paths; in a directory, file names must end in one of %s",
			strings.Join(inputExtensions, ", "))
	}
	return all, nil
}

func (c *command) resolveDashboard(ctx context.Context, in *input) error {
	partial := map[string]string{}
	queries, err := in.dashboard.Queries(ctx, dashboard.Options{
		Server: c.checker.Old, Parser: c.checker.Parser, Start: c.start, End: c.end, Step: c.step, Values: c.values,
		OnPartial: func(name string, selected, available int) {
			partial[name] = fmt.Sprintf("%d of %d values of $%.100s", selected, available, name)
		},
	})
	if len(partial) > 0 {
		c.warnf("%s: the panels cover only %s; -var 'NAME=$__all' selects all values",
			in.path, strings.Join(slices.Sorted(maps.Values(partial)), ", "))
	}
	for _, q := range queries {
		var v verdict.Verdict
		if q.Err != nil {
			v = skipped("%.1000v", q.Err)
		}
		if errors.Is(q.Err, promapi.ErrNoResult) {
			v.Status = verdict.Failed
		}
		in.add(q.Name, q.Expr, q.Instant, v)
		in.queries[len(in.queries)-1].Auxiliary = q.Auxiliary
	}
	return err
}
