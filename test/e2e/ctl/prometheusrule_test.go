package ctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRulesSyncPrometheusRules(t *testing.T) {
	dir := t.TempDir()
	url := "-url=" + startNode(t, dir).URL
	rules := func(code int, stdin string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), ctlBinary, append([]string{"rules"}, args...)...)
		cmd.Env, cmd.Stdin = []string{"HOME=" + dir}, strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		require.Equal(t, code, cmd.ProcessState.ExitCode(), "%v %q: %s: %v", args, stdin, out, err)
		return string(out)
	}
	object := func(name, groups string) string {
		return fmt.Sprintf("{kind: PrometheusRule, metadata: {name: %s}, spec: {groups: [%s]}}", name, groups)
	}
	list := func(items ...string) string {
		return "apiVersion: v1\nitems: [" + strings.Join(items, ",") + "]\nkind: List"
	}
	a, b := object("a", "{name: g, rules: [{alert: A, expr: vector(1)}]}"), object("b", "{name: g}")
	sync := []string{"load", url, "-prune-kubernetes", "-"}

	for _, namespace := range []string{"web-ui", "kubernetes", "kubernetes/apps", "kubernetes/default/a/uid"} {
		rules(0, "{groups: [{name: g}], namespace: "+namespace+"}", "load", url, "-")
	}
	rules(0, a, "load", url, "-kubernetes.prefix=kubernetes2", "-")
	others := rules(0, "", "get", url)

	require.Contains(t, rules(0, list(a, b), "check", "-"), "2 groups")
	require.Contains(t, rules(0, a, "preview", url, "-start=-10m", "-"), "kubernetes/default/a/g/A")
	require.Contains(t, rules(0, list(a, b), sync...), "2 groups changed")
	require.Contains(t, rules(0, list(a, b), sync...), "0 groups changed")
	all := rules(0, "", "get", url)

	empty := filepath.Join(dir, "empty.yaml")
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	rejected := object("renamed", "{name: g, source_tenants: [forbidden]}")
	for _, flag := range []string{"-prune-kubernetes", "-prune-all"} {
		for _, input := range []string{
			"", "---", list(), strings.TrimSuffix(list(a), "kind: List"), a, list("{kind: Pod}"), list(rejected),
		} {
			rules(3, input, "load", url, flag, "-")
		}
		rules(3, list(a), "load", url, flag, "-allow-empty", empty, "-")
	}
	require.Equal(t, all, rules(0, "", "get", url))

	require.Contains(t, rules(3, object("a", ""), "diff", url, "-prune", "-"), `- group "g"`)
	require.Contains(t, rules(0, list(a), sync...), "1 groups changed")
	rules(1, "", "get", url, "kubernetes/default/b")
	rules(0, list(), append(sync, "-allow-empty")...)
	require.Equal(t, others, rules(0, "", "get", url))
}
