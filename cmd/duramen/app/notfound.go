package app

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/duramendb/duramen/distributor/ingest/otlp"
	"github.com/duramendb/duramen/protocol/httpserver"
)

// rolePaths lists the paths that need a role. The first match applies. A test compares the patterns
// with the route table.
var rolePaths = []struct {
	role  string
	paths *regexp.Regexp
}{
	{roleRuler, regexp.MustCompile(`^/metrics/job`)},
	{roleDistributor, regexp.MustCompile(
		`/(write|push|import/prometheus|v1/metrics|[\w.]+\.MetricsService/Export)$|` +
			`^(/influx)?/(ping|health)$|^/influx/query$`)},
	{roleIngester, regexp.MustCompile(`^/ingester/`)},
	{roleCompactor, regexp.MustCompile(`^/(compactor|purger)`)},
	{roleQuerier, regexp.MustCompile(
		`^(/prometheus|/api/prom)?/(api/v1/|federate|rules|config/v1/|ruler/)|^/(alertmanager|usage)/`)},
}

// abbreviate returns the start of a long path. A client without a token can send a path of 1 MiB, which is too
// expensive to match against rolePaths. Only subtree routes have long paths, and the start identifies them.
func abbreviate(path string) string {
	const maxBytes = 256
	if len(path) <= maxBytes {
		return path
	}
	return path[:maxBytes] + "…"
}

// roleOf returns the role that serves path, and whether this process lacks that role.
func (p *processCore) roleOf(path string) (role string, missing bool) {
	path = abbreviate(path)
	for _, r := range rolePaths {
		if r.paths.MatchString(path) {
			return r.role, !p.cfg.hasRole(r.role)
		}
	}
	return "", false
}

// unlessRoleMissing wraps the access check of the Prometheus API, whose route also matches write
// endpoints such as /api/v1/push. Without the wrapper, a querier would reject a misdirected write
// because its token lacks the permission to read.
func (p *processCore) unlessRoleMissing(access httpserver.Middleware) httpserver.Middleware {
	if p.cfg.Target == roleAll {
		return access // No role is missing, and matching the path takes 2% of the CPU time of a small query.
	}
	return func(next http.Handler) http.Handler {
		checked := access(next)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, missing := p.roleOf(r.URL.Path); missing {
				p.notFound(w, r)
				return
			}
			checked.ServeHTTP(w, r)
		})
	}
}

// notFound responds with status 404. It adds a hint if the path belongs to a role that this process
// does not run, or resembles a common mistake.
func (p *processCore) notFound(w http.ResponseWriter, r *http.Request) {
	path := r.URL.Path
	grpc := strings.HasPrefix(path, "/opentelemetry.proto.")

	hint := "see / for an overview"
	switch role, missing := p.roleOf(path); {
	case missing:
		hint = "this instance does not run the role " + role + "; send the request to an instance that does"
	case grpc:
		hint = "distributors receive OTLP metrics, but no traces or logs"
	case strings.HasSuffix(path, "/write") || strings.HasSuffix(path, "/push") || strings.Contains(path, "/import"):
		hint = "distributors receive remote write at /api/v1/push, text at /api/v1/import/prometheus, " +
			"and Influx line protocol at /write and /api/v2/write"
	case strings.HasSuffix(path, "/v1/metrics") || strings.HasSuffix(path, "/v1/traces") ||
		strings.HasSuffix(path, "/v1/logs") || path == "/otlp":
		hint = "distributors receive OTLP metrics at /otlp/v1/metrics; traces and logs are not supported"
	case strings.HasPrefix(path, "/api/v1/") || strings.HasPrefix(path, "/api/prom/api/v1/"):
		hint = "the Prometheus API is at " + apiPrefix + "/api/v1/…"
	case strings.HasPrefix(path, "/api/v2/") || strings.HasPrefix(path, "/alertmanager"):
		hint = "the Alertmanager API is at /alertmanager/api/v2/…"
	case !p.cfg.clustered() && (strings.HasPrefix(path, "/ring/") ||
		slices.Contains([]string{"/ring", "/memberlist", "/ingester/prepare-shutdown"}, path)):
		hint = "this instance is not part of a cluster"
	}

	if grpc { // gRPC clients do not show the body of a response.
		otlp.WriteGRPCError(w, r, http.StatusNotFound, hint)
		return
	}
	http.Error(w, "404 not found: "+abbreviate(path)+"; "+hint, http.StatusNotFound)
}
