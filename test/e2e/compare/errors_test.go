package compare

import (
	"context"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func testErrors(t *testing.T, s systems) {
	rules := ruleFile(t, "precise", "up")
	fails := func(name, message string, args ...string) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const success = "No unexpected differences"
			page := file(t, "report.html", success)
			o := s.run(t, append(args, "-format=table", "-html="+page)...)
			require.Equal(t, 1, o.code, o.stdout+o.stderr)
			require.Contains(t, o.stdout+o.stderr, message)
			require.NotContains(t, o.stdout+readFile(t, page), success)
		})
	}

	fails("truncated dashboard", "invalid Grafana dashboard: line 2", rules, file(t, "a.json", "{\n\"panels\": ["))
	fails("error of Grafana", `no "panels"`, rules, file(t, "a.json", `{"message": "Unauthorized"}`))
	fails("wrong type", "unexpected string in panels", rules, file(t, "a.json", `{"panels": "x"}`))
	fails("empty dashboard file", "invalid Grafana dashboard", rules, file(t, "a.json", ""))
	fails("large file", "exceeds 32 MiB", rules, file(t, "a.json", strings.Repeat(" ", 33<<20)))
	fails("invalid rules", "a.yaml", rules, file(t, "a.yaml", "groups: ["))
	fails("misspelled rules", "a.yaml", rules, file(t, "a.yaml", "group: []"))
	fails("log without queries", "no queries found", rules, file(t, "a.log", "level=info msg=started"))
	fails("empty directory", "no queries found", t.TempDir())
	fails("all skipped", "all queries were skipped", ruleFile(t, "sum("))
	fails("invalid panel", "all PromQL queries were skipped in", rules,
		file(t, "a.json", `{"panels": [{"targets": [{"expr": "sum("}]}]}`))
	fails("only library panels", "all PromQL queries were skipped in", rules,
		file(t, "a.json", `{"panels": [{"libraryPanel": {"uid": "absent"}}]}`))
	fails("dashboard in a ConfigMap", "unsupported Kubernetes object", rules,
		file(t, "a.yaml", `{kind: ConfigMap, data: {a.json: "{\"panels\": [{\"targets\": [{\"expr\": \"up\"}]}]}"}}`))
	fails("VMRule", "unsupported Kubernetes object", rules,
		file(t, "a.yaml", "{kind: VMRule, spec: {groups: [{name: g, rules: [{alert: A, expr: up}]}]}}"))
	fails("no data", "no query returned stored data", ruleFile(t, "none", "absent(none)", "none or vector(0)", "1"))
	fails("wrong tenant", "Duramen: the tenant has no series", rules, "-tenant=other")
	fails("wrong old tenant", "check -old.tenant", rules, "-old.url="+s.new, "-old.tenant=other")
	fails("wrong path", "the path of -old.url", rules, "-old.url="+s.old+"/prometheus")
	fails("same URL", "same server and tenant", rules, "-old.url="+s.new+"/prometheus/")
	fails("same process", "same server and tenant", rules, "-tenant=", "-old.tenant=anonymous",
		"-old.url="+strings.Replace(s.new, "127.0.0.1", "localhost", 1))
	fails("old system at both URLs", "does not identify itself as Duramen", rules, "-url="+proxy(t, s.old,
		func(r *http.Request, forward func() (int, string)) (int, string) {
			if !strings.Contains(r.URL.Path, "runtimeinfo") { // Cortex and Mimir lack this endpoint.
				r.URL.Path = strings.TrimPrefix(r.URL.Path, "/prometheus")
			}
			return forward()
		}))

	for flag, address := range map[string]string{"-old.url": s.old, "-url": s.new} {
		// Each fault starts after the first query was equal. %s stands for the fields of the real response.
		fault := func(name, message string, status int, body string) {
			faulty := proxy(t, address, func(r *http.Request, forward func() (int, string)) (int, string) {
				code, original := forward()
				if !strings.HasPrefix(r.Form.Get("query"), "up") {
					return code, original
				}
				return status, strings.Replace(body, "%s", original[1:], 1)
			})
			fails(name+flag, message, rules, flag+"="+faulty)
		}
		fails("unreachable"+flag, "unreachable (check "+flag, rules, flag+"=http://127.0.0.1:1")
		fault("expired token", "access denied", 401, "token expired")
		fault("login page", "login page", 200, "<html>Sign in</html>")
		fault("redirect", "login page", 307, "")
		fault("no result", "invalid query result", 200, `{"status":"success","data":{}}`)
		fault("outage", "1 of 2 queries failed", 503, "no healthy upstream")
		fault("warning", "store is down", 200, `{"warnings":["store is down"],%s`)
		fault("partial", "isPartial", 200, `{"isPartial":true,%s`)
	}

	fails("storage error", "1 of 2 queries failed", rules, "-old.url="+s.rewriting(t, "up", "invalid(").old)
	for _, status := range []int{401, 422} {
		faulty := proxy(t, s.old, func(r *http.Request, forward func() (int, string)) (int, string) {
			if strings.Contains(r.URL.Path, "/label/") {
				return status, "injected"
			}
			return forward()
		})
		fails(fmt.Sprint("variable ", status), "injected", rules, "testdata/classic.json", "-old.url="+faulty)
	}
}

func testInterrupt(t *testing.T, s systems) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.old = proxy(t, s.old, func(r *http.Request, forward func() (int, string)) (int, string) {
		if r.Form.Get("query") == "up" {
			cancel()
		}
		return forward()
	})
	o := s.runContext(ctx, t, ruleFile(t, "precise", "up"))
	require.Equal(t, 1, o.code)
	require.Contains(t, o.stderr, "interrupted")
	require.Empty(t, o.stdout)
}

func testCredentials(t *testing.T, s systems) {
	var mu sync.Mutex
	seen := map[string]bool{}
	record := func(system string) interceptor {
		return func(r *http.Request, forward func() (int, string)) (int, string) {
			mu.Lock()
			defer mu.Unlock()
			h := r.Header
			sent := fmt.Sprint(system, h["Authorization"], h["X-Key"], h["X-Scope-Orgid"], h["Cache-Control"])
			seen[sent] = true
			if f := r.Form; f.Has("step") {
				seen[fmt.Sprint(f["nocache"], f["partial_response"], f["max_source_resolution"])] = true
			}
			if r.Form.Get("query") == system {
				return http.StatusBadRequest, sent
			}
			return forward()
		}
	}
	s.old, s.new = proxy(t, s.old, record("old")), proxy(t, s.new, record("new"))
	page := file(t, "report.html", "")
	o := s.requireVerdicts(t, 3, map[string]string{"old": "skipped", "new": "different rejected"}, "-html="+page,
		"-old.tenant=legacy", "-old.token-file="+file(t, "a", "s3cret-a\n"), "-token-file="+file(t, "b", "s3cret-b"),
		"-old.header-file="+file(t, "c", "X-Key: s3cret-c\n"))
	require.Equal(t, map[string]bool{
		"old[Bearer s3cret-a] [s3cret-c] [legacy] [no-store]": true, "new[Bearer s3cret-b] [] [same] [no-store]": true,
		"[1] [false] [0s]": true,
	}, seen)
	require.NotContains(t, o.stdout+o.stderr+readFile(t, page), "s3cret")
}

func testErrorText(t *testing.T, s systems) {
	for _, arg := range []string{
		"-old.url=https://user:s3cret%@host", "-old.url=user:s3cret@host", "-old.url=https://s3cret@host",
		"-url=https://user:s3cret/@host", file(t, "\x1b[2J.json", "{"),
	} {
		t.Run("", func(t *testing.T) {
			page := file(t, "report.html", "")
			o := s.run(t, "-html="+page, "testdata", arg)
			require.NotZero(t, o.code)
			require.NotContains(t, o.stderr+readFile(t, page), "s3cret")
			require.NotContains(t, o.stderr, "\x1b")
		})
	}
}

func testTLS(t *testing.T, s systems) {
	for prefix, address := range map[string]string{"-old.": s.old, "-": s.new} {
		to, err := url.Parse(address)
		require.NoError(t, err)
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if user, password, _ := r.BasicAuth(); user != "u" || password != "valid" {
				http.Error(w, fmt.Sprint(password, r.Header["Authorization"]), http.StatusUnauthorized)
				return
			}
			r.Header.Del("Authorization")
			httputil.NewSingleHostReverseProxy(to).ServeHTTP(w, r)
		}))
		t.Cleanup(server.Close)
		block := &pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}
		ca := file(t, "ca", string(pem.EncodeToMemory(block)))
		run := func(ca, password string) outcome {
			return s.run(t, ruleFile(t, "up"), prefix+"url="+server.URL, prefix+"tls.ca-file="+ca,
				prefix+"basic-auth.username=u", prefix+"basic-auth.password-file="+file(t, "password", password))
		}
		require.Equal(t, 0, run(ca, "valid\n").code)
		require.Contains(t, run(ca, "wrong").stderr, "<secret>[Basic <secret>]")
		require.Contains(t, run("", "valid").stderr, "certificate")
	}
}
