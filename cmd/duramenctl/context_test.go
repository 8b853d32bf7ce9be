package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestContextsAndTheirOverrides(t *testing.T) {
	var last atomic.Value
	start := func(name string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
			last.Store(name + "," + r.Header.Get("X-Scope-OrgID") + "," + token)
			w.WriteHeader(http.StatusForbidden)
		}))
		t.Cleanup(s.Close)
		return s.URL
	}
	a, b, home := start("a"), start("b"), t.TempDir()
	t.Chdir(home)
	run := func(variables, line string) (int, string) {
		var out strings.Builder
		env := cli.Env{Stdout: &out, Stderr: &out, Variables: append(strings.Fields(variables), "HOME="+home)}
		return cli.Main(t.Context(), root(), strings.Fields(line), env), out.String()
	}
	for _, name := range []string{"secret-a", "secret-b"} {
		require.NoError(t, os.WriteFile(name, []byte(name+"\n"), 0o600))
	}
	run("", "context add a -tenant=shop -token-file=secret-a -url="+a+"/")
	_, list := run("", "context add b -token-file=secret-b -url="+b)
	require.Regexp(t, `\* +a `, list)
	require.NotContains(t, list, "secret")
	info, err := os.Stat(".config/duramenctl/contexts.yaml")
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())

	for _, c := range []struct{ variables, line, want string }{
		{"", "alerts", "a,shop,secret-a"},
		{"", "alerts -url=" + a, "a,shop,secret-a"},
		{"", "alerts -tenant=x -token-file=secret-b", "a,x,secret-b"},
		{"", "alerts -url=" + b, "b,,"},
		{"", "alerts -url=" + a + "/other", "a,,"},
		{"", "alerts -context=a -url=" + b, "b,,"},
		{"DURAMENCTL_URL=" + b, "alerts", "b,,"},
		{"DURAMENCTL_TOKEN=env", "alerts", "a,shop,env"},
		{"DURAMENCTL_TOKEN=env", "alerts -token-file=secret-b", "a,shop,secret-b"},
		{"DURAMENCTL_TOKEN=env DURAMENCTL_URL=" + a, "alerts -context=b", "b,,secret-b"},
		{"DURAMENCTL_TOKEN=env", "alertmanager import -from.url=" + b, "b,shop,"},
		{"DURAMENCTL_TOKEN=env DURAMENCTL_URL=" + a, "alerts -url=" + b, "b,,"},
		{"DURAMENCTL_TOKEN=env DURAMENCTL_URL=" + b + "/", "alerts -url=" + b, "b,,env"},
		{"DURAMENCTL_URL=", "alerts", ""},
		{"DURAMENCTL_TOKEN=", "alerts", ""},
		{"DURAMENCTL_TOKEN= DURAMENCTL_URL=", "alerts -context=b", "b,,secret-b"},
		{"", "alerts -token-file=", ""},
		{"", "alerts -token-file= -url=" + b, "b,,"},
		{"", "rules backfill -bucket=. -from=-2d node up", ""},
		{"", "rules backfill -bucket=. -from=-2d node up -context=a", "a,shop,secret-a"},
		{"", "plan shop", ""},
		{"", "alerts -context=", ""},
		{"", "context use typo", ""},
		{"", "context add a -url=" + b, ""},
		{"", "flush", "a,,secret-a"},
		{"", "context use b", ""},
		{"", "health", "b,,secret-b"},
		{"", "context delete b", ""},
		{"", "alerts -url=" + b, "b,,"},
	} {
		last.Store("")
		_, out := run(c.variables, c.line)
		require.Equal(t, c.want, last.Load(), "%v: %s", c, out)
	}
}

func TestBashCompletion(t *testing.T) {
	_, script, _ := command("completion")(t, "bash")
	for line, want := range map[string]string{
		"ten":                     "tenant tenants",
		"tenant un":               "undelete",
		"tenant delete shop -con": "-confirm -context",
		"rules load ''":           "",
	} {
		out, err := exec.Command("bash", "-c", script+"COMP_WORDS=(duramenctl "+line+
			`); COMP_CWORD=$((${#COMP_WORDS[@]}-1)); _duramenctl; echo "${COMPREPLY[*]}"`).CombinedOutput()
		require.NoError(t, err)
		require.Equal(t, want+"\n", string(out), line)
	}
}

func TestIncompleteOrUnhealthyReportsFail(t *testing.T) {
	for line, body := range map[string]string{
		"alerts":              `{"data":{"alerts":[]},"warnings":["ruler-1 is down"]}`,
		"alerts -fail-firing": `{"data":{"alerts":[{"state":"firing","annotations":{"summary":"\u001b[2J"}}]}}`,
		"tenant list":         `{"found":10001,"tenants":[{}]}`,
		"usage -tenant=a":     `{"tenants":[{}],"missing":[{"member":"a-0"}]}`,
		"health":              `{"level":"warn","members":[{}]}`,
		"health -local":       `{"status":"warning","checks":[{}]}`,
		"alertmanager test r": `{"deliveries":[{"error":"timeout"}]}`,
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) }))
		code, out, errs := command(strings.Fields(line)...)(t, "-url="+s.URL)
		s.Close()
		require.Equal(t, cli.ExitCheckFailed, code, "%s: %s", line, errs)
		require.NotContains(t, out, "\x1b")
	}
}
