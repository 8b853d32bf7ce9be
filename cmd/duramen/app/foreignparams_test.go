package app

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const formMediaType = "application/x-www-form-urlencoded"

func TestEveryRouteRejectsForeignParameters(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	for _, r := range n.routeTable {
		if r.DuringStartup {
			continue
		}
		for _, name := range []string{"extra_label", "extra_filters[]"} {
			res := n.do(r.Methods[0], r.Path+"?"+name+"=a=b", nil)
			if name == "extra_label" && strings.HasSuffix(r.Path, "/import/prometheus") {
				require.Equal(t, http.StatusNoContent, res.status)
				continue
			}
			require.Equal(t, http.StatusBadRequest, res.status, r.Path)
			require.Contains(t, res.body, "parameter "+name+" is not supported", r.Path)
		}
	}
}

func TestForeignParameters(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	at := time.Now().Add(-time.Second)
	n.push("/api/v1/push", "", "m", 1, at)
	const (
		deletion = "/api/v1/admin/tsdb/delete_series?match[]=m"
		part     = "--b\r\nContent-Disposition: form-data; name=extra_label\r\n\r\na=b\r\n--b--\r\n"
		rule     = "{name: g, rules: [{alert: A, expr: m, annotations: {link: '/?a&extra_label=a=b'}}]}"
	)
	for _, c := range []struct{ method, path, media, body, rejected string }{
		{"POST", deletion + "&extra_label=a=b", "", "", "extra_label"},
		{"PUT", deletion, formMediaType + "; charset=utf-8", "extra_filters%5B%5D=x", "extra_filters[]"},
		{"POST", deletion, "multipart/form-data; boundary=b", part, "extra_label"},
		{"POST", "/api/v1/query", formMediaType, "query=m&extra_label=a=%;", "extra_label"},
		{"GET", "/api/v1/query?query=m&round_digits=1", "", "", "round_digits"},
		{"GET", "/api/v1/labels?match=m", "", "", "match"},
		{"GET", "/prometheus/api/v1/status/tsdb?match[]=m", "", "", "match[]"},
		{"GET", "/federate?match[]=m&start=1", "", "", "start"},
		{"PUT", "/metrics/job/a?timestamp=1", "", "x 1", "timestamp"},
		{"POST", "/api/v1/import/prometheus?precision=s", "", "x 1", "precision"},
		{"POST", "/api/v1/query", formMediaType, "query=m&nocache=1&timestamp=1&step=1&extra_label=", ""},
		{"POST", "/write?precision=s", formMediaType, `x f=1,text="&extra_label=a"`, ""},
		{"POST", "/api/v1/rules/ns", formMediaType, rule, ""},
	} {
		res := n.do(c.method, c.path, strings.NewReader(c.body), "Content-Type", c.media)
		if c.rejected == "" {
			require.Less(t, res.status, 300, "%v: %s", c, res.body)
			continue
		}
		require.Equal(t, http.StatusBadRequest, res.status, c)
		require.Contains(t, res.body, "parameter "+c.rejected+" is not supported", c)
	}
	require.Equal(t, "1", n.query("", "m", time.Now()))
}
