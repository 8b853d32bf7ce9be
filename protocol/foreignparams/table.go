package foreignparams

import "slices"

// parameter describes where a parameter is rejected. Paths lack the prefix of the Prometheus API.
type parameter struct {
	// writesOnly and only limit the entry to the routes where the parameter has a meaning in its
	// original system. By default, an entry applies to all routes.
	writesOnly bool
	only       []string
	// honored lists the paths that implement the parameter.
	honored []string
	advice  string
}

const (
	useMatchers    = "put the matchers into the selectors, or use a token with \"only\""
	useCardinality = "use /api/v1/cardinality/label_values"
	useQuery       = "use /api/v1/query"
	useLabels      = "add the label in the client; to restrict a read or a deletion, " + useMatchers
)

var (
	textImport  = []string{"/api/v1/import/prometheus"}
	tsdbStatus  = []string{"/api/v1/status/tsdb"}
	federate    = []string{"/federate"}
	influxWrite = []string{
		"/write", "/influx/write", "/api/v1/push/influx/write", "/api/v2/write", "/influx/api/v2/write",
	}
)

// parameters is the table in docs/reference/http-api.md, which also explains the omissions.
var parameters = map[string]parameter{
	"extra_label":           {honored: textImport, advice: useLabels},
	"extra_label[]":         {advice: useLabels},
	"extra_filters":         {advice: useMatchers},
	"extra_filters[]":       {advice: useMatchers},
	"timestamp":             {writesOnly: true, honored: textImport, advice: "use /api/v1/import/prometheus"},
	"precision":             {writesOnly: true, honored: influxWrite, advice: "use the time unit of the format"},
	"round_digits":          {advice: "use the function round"},
	"max_lookback":          {advice: "use lookback_delta in a query"},
	"latency_offset":        {advice: "use the modifier offset"},
	"deny_partial_response": {advice: "check the warnings of the response"},
	"match":                 {advice: "use match[]"},
	"match[]":               {only: tsdbStatus, advice: useCardinality},
	"date":                  {only: tsdbStatus, advice: "the statistics cover the active series"},
	"focusLabel":            {only: tsdbStatus, advice: useCardinality},
	"topN":                  {only: tsdbStatus, advice: "use limit"},
	"start":                 {only: federate, advice: useQuery},
	"end":                   {only: federate, advice: useQuery},
}

func (p parameter) rejectedAt(path string, kind Kind) bool {
	applies := (!p.writesOnly || kind == Write) && (p.only == nil || slices.Contains(p.only, path))
	return applies && !slices.Contains(p.honored, path)
}
