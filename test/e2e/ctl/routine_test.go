package ctl

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

func TestRoutineCommands(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, dir, "-limits.retention-period=30d", "-limits.max-global-series-per-user=77")
	env := []string{"DURAMENCTL_URL=" + n.URL}
	expect := func(line string, code int, pattern string) string {
		t.Helper()
		s := ctl(t, env, strings.Fields(line)...)
		require.Equal(t, code, s.code, "%s: %s%s", line, s.out, s.stderr)
		require.Regexp(t, pattern, s.out+s.stderr, line)
		return s.out
	}
	c := client.Duramen(n.URL, "shop")
	defer c.CloseIdle()
	push(t, c, map[string]string{"__name__": "m", "job": "a"}, []prompb.Sample{{Timestamp: client.Now() - 60_000}})

	expect("health", 0, `single node .* MiB of .* pass`)
	expect("health -local", 0, `bucket +ok`)
	expect("usage -tenant=shop", 0, `series.* 1 +77`)
	expect("tenant list", 0, `shop +active +1 `)

	// The printed names and values are valid in an overrides file.
	create := "tenant create new -credentials-file=" + dir + "/c -overrides-file=" + dir + "/o -token-dir=" + dir
	limits := strings.Split(strings.TrimSpace(expect("limits", 0, `retention_period +30d`)), "\n")[1:]
	for i, row := range limits {
		limits[i] = " -limit " + strings.Join(strings.Fields(row), "=")
	}
	expect(create+strings.Join(limits, ""), 0, n.URL+"/api/v1/push")

	expect("tenant delete shop", 2, "1 series in ingesters")
	expect("flush shpo", 1, "no ingester has data")
	expect("flush", 0, `single node +1 +1 +uploaded`)
	expect("flush -local shop", 0, "flushed 1 tenants")

	expect("series delete -tenant=shop m", 2, `m\{job="a"\}`)
	expect("series delete -tenant=shop m -confirm=search", 2, "no data was deleted")
	expect("series delete -tenant=shop m typo -confirm=shop", 1, "typo matches no series")
	expect("series delete -tenant=shop m -start= -confirm=shop", 2, "invalid time")
	expect("series delete -tenant=shpo m -confirm=shpo", 1, "matches no series")
	expect("query -tenant=shop -fail-empty m", 0, "")
	out := expect("series delete -tenant=shop m -start=-1h -confirm=shop", 0, "samples are deleted")
	expect("query -tenant=shop -fail-empty m", 3, "")
	expect("series undelete -tenant=shop "+regexp.MustCompile(`(?m)^\d+`).FindString(out), 0, "canceled")
	expect("query -tenant=shop -fail-empty m", 0, "")

	expect("tenant delete shpo -confirm=shpo", 1, "unknown tenant")
	expect("tenant delete sho -confirm=sho", 1, "unknown tenant")
	expect("tenant delete shop -confirm=search", 2, "1 blocks with 1 samples")
	expect("tenant undelete shop", 3, "no pending deletion")
	expect("tenant delete shop -confirm=shop", 0, "tenant undelete shop")
	poll.Until(t, func() bool { return strings.Contains(expect("tenants", 0, ""), "deleting") },
		time.Minute, 100*time.Millisecond)
	expect("tenant list", 0, `shop +deleting`)
	expect("tenant delete shop", 0, "is being deleted")
	expect("tenant undelete shop", 0, "canceled")

	// A tenant without samples can still be deleted.
	for group, content := range map[string]string{
		"rules":        "groups: [{name: g, rules: [{alert: A, expr: up}]}]",
		"alertmanager": "{route: {receiver: r}, receivers: [{name: r}]}",
	} {
		require.NoError(t, os.WriteFile(dir+"/file.yml", []byte(content), 0o600))
		expect(group+" load -tenant="+group+" "+dir+"/file.yml", 0, "")
		expect("tenant delete "+group+" -confirm="+group, 0, "is being deleted")
	}
}
