package influx

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
)

// The patterns exclude options and further statements, because a success would claim that they took effect.
var (
	createDatabase = regexp.MustCompile(
		`(?i)^CREATE\s+DATABASE\s+(IF\s+NOT\s+EXISTS\s+)?("(\\.|[^"\\])*"|[^\s;"]+)[\s;]*$`)
	showDatabases = regexp.MustCompile(`(?i)^SHOW\s+DATABASES[\s;]*$`)
)

// queryHandler accepts the statements with which clients prepare a database. They have no effect.
type queryHandler struct {
	limits   tenant.LimitsSource
	mayWrite httpserver.Middleware
}

func (h queryHandler) serve(w http.ResponseWriter, r *http.Request) {
	hasCertificate := r.TLS != nil && len(r.TLS.VerifiedChains) > 0
	identified := hasCertificate || r.Header.Get("Authorization") != "" || r.Header.Get(tenant.HeaderName) != ""
	switch q := strings.TrimSpace(r.FormValue("q")); {
	case q == "" && r.Method != http.MethodPost && r.URL.Path == "/query":
		httpserver.Redirect("graph").ServeHTTP(w, r)
	case createDatabase.MatchString(q):
		writeResult(w, map[string]any{})
	case !showDatabases.MatchString(q):
		http.Error(w, "only CREATE DATABASE without options and SHOW DATABASES are supported; use PromQL",
			http.StatusBadRequest)
	case r.Method != http.MethodPost && identified: // The route has not determined the tenant.
		h.mayWrite(http.HandlerFunc(h.listDatabases)).ServeHTTP(w, r)
	default:
		h.listDatabases(w, r)
	}
}

// listDatabases returns the limit influx_databases, and the database that the request selects.
func (h queryHandler) listDatabases(w http.ResponseWriter, r *http.Request) {
	id, _ := tenant.FromContext(r.Context()) // A request without a tenant gets the default limits.
	names := strings.Split(h.limits.For(id).InfluxDatabases, ",")
	for i := range names {
		names[i] = strings.TrimSpace(names[i])
	}
	if db := r.FormValue("db"); len(db) <= maxDatabaseBytes && !slices.Contains(names, db) {
		names = append(names, db)
	}

	rows := [][]string{}
	for _, name := range names {
		if name != "" {
			rows = append(rows, []string{name})
		}
	}
	table := map[string]any{"name": "databases", "columns": []string{"name"}, "values": rows}
	writeResult(w, map[string]any{"series": []any{table}})
}

func writeResult(w http.ResponseWriter, result map[string]any) {
	result["statement_id"] = 0
	errkind.WriteJSON(w, http.StatusOK, map[string]any{"results": []any{result}})
}
