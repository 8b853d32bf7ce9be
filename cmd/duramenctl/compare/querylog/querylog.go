// Package querylog extracts the distinct queries from the logs of Prometheus, Cortex and Mimir.
//
// Read streams a log, and returns the expression and the type of each query. It drops the logged times, because a
// comparison needs a time range that both systems store.
package querylog

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
)

// A log of any size is streamed. These limits bound the memory for its distinct queries.
const (
	maxLineBytes  = 4 << 20
	maxQueries    = 50_000
	maxQueryBytes = 64 << 20
)

var logfmtPair = regexp.MustCompile(`([^\s="]+)=("(?:[^"\\]|\\.)*"|\S*)`)

// Query is the first occurrence of a query.
type Query struct {
	Line    int
	Expr    string
	Instant bool
}

// Log is the content of a log.
type Log struct {
	Queries      []Query
	OtherTenants int // number of omitted lines of other tenants
	Malformed    int // number of query lines that are truncated or invalid
}

// HasQuery reports whether a line is a log entry with a query.
func HasQuery(line string) bool {
	q, _, err := parseLine(line)
	return err == nil && q.Expr != ""
}

// Read reads a Prometheus query log, or "query stats" lines in logfmt or JSON. It ignores other lines. If tenant
// is not empty, it omits the queries of other tenants.
func Read(r io.Reader, tenant string) (Log, error) {
	var log Log
	seen, size := map[Query]bool{}, 0
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	for n := 1; lines.Scan(); n++ {
		q, owner, err := parseLine(lines.Text())
		switch {
		case err != nil:
			log.Malformed++
		case q.Expr == "":
		case tenant != "" && owner != "" && owner != tenant:
			log.OtherTenants++
		case !seen[q]:
			if size += len(q.Expr); size > maxQueryBytes || len(seen) == maxQueries {
				return Log{}, fmt.Errorf("line %d: the log exceeds %d distinct queries or %d MiB of queries; split it",
					n, maxQueries, maxQueryBytes>>20)
			}
			q.Expr = strings.Clone(q.Expr) // Release the rest of the line.
			seen[q] = true
			q.Line = n
			log.Queries = append(log.Queries, q)
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return Log{}, fmt.Errorf("a line exceeds %d MiB", maxLineBytes>>20)
	}
	return log, lines.Err()
}

// parseLine returns a Query without an expression if the line has no query.
func parseLine(line string) (_ Query, tenant string, _ error) {
	if !strings.Contains(line, "query stats") && !strings.Contains(line, `"params`) {
		return Query{}, "", nil
	}

	// Tools such as kubectl can put a pod name or a timestamp before the entry.
	start := strings.IndexAny(line, "{=")
	if start < 0 || line[start] == '=' || strings.Contains(line, `msg="query stats"`) {
		return parseLogfmt(line)
	}
	var entry map[string]any
	if err := json.Unmarshal([]byte(line[start:]), &entry); err != nil {
		return Query{}, "", err
	}
	if params, ok := entry["params"].(map[string]any); ok {
		expr, _ := params["query"].(string)
		step, _ := params["step"].(float64)
		return Query{Expr: expr, Instant: step == 0}, "", nil
	}
	fields := map[string]string{}
	for name, value := range entry {
		fields[name], _ = value.(string)
	}
	if wrapped := cmp.Or(fields["log"], fields["line"]); wrapped != "" { // Docker and logcli
		return parseLine(wrapped)
	}
	q, tenant := fromStats(fields)
	return q, tenant, nil
}

func parseLogfmt(line string) (q Query, tenant string, err error) {
	fields := map[string]string{}
	for _, pair := range logfmtPair.FindAllStringSubmatch(line, -1) {
		value := pair[2]
		if strings.HasPrefix(value, `"`) {
			if value, err = strconv.Unquote(value); err != nil {
				return Query{}, "", err
			}
		}
		fields[pair[1]] = value
	}
	q, tenant = fromStats(fields)
	return q, tenant, nil
}

// fromStats interprets a line of a query-frontend, or of a ruler, which logs no path.
func fromStats(fields map[string]string) (_ Query, tenant string) {
	path := fields["path"]
	isRange := strings.HasSuffix(path, "/query_range") || path == "" && fields["param_step"] != ""
	isQuery := isRange || path == "" || strings.HasSuffix(path, "/query")
	if fields["msg"] != "query stats" || !isQuery {
		return Query{}, ""
	}
	return Query{Expr: cmp.Or(fields["param_query"], fields["query"]), Instant: !isRange},
		cmp.Or(fields["org_id"], fields["user"])
}
