package ctl

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/tenant/auth"
)

func TestTenantHealthAndTokenList(t *testing.T) {
	file := t.TempDir() + "/credentials.yaml"
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `credentials:
- {name: platform, may: [operate], secrets: [{token_sha256: %s}]}
- name: agent
  tenants: [shop]
  may: [write]
  secrets: [{token_sha256: %s}, {token_sha256: %s, until: '2020-01-01T00:00:00Z'}]`,
		auth.HashToken("platform"), auth.HashToken("new"), auth.HashToken("old")), 0o600))
	n := startNode(t, t.TempDir(), "-auth.credentials-file="+file)
	expect := func(line string, code int, pattern string) {
		t.Helper()
		s := ctl(t, []string{"DURAMENCTL_URL=" + n.URL, "DURAMENCTL_TOKEN=platform"}, strings.Fields(line)...)
		require.Equal(t, code, s.code, "%s: %s%s", line, s.out, s.stderr)
		require.Regexp(t, pattern, s.out, line)
	}
	write := func(token, cluster string) {
		url := strings.Replace(n.URL, "//", "//shop:"+token+"@", 1) + "/api/v1/import/prometheus"
		res, err := http.Post(url, "text/plain", strings.NewReader(`up{cluster="`+cluster+`"} 1`))
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
	}

	write("new", "prod")
	expect("tenant health shop", 0, `agent +prod +writing`)
	for i := range clients.MaxPerTenant {
		write("new", fmt.Sprint("edge-", i))
	}
	expect("tenant health shop", 3, `shop: unknown`)
	write("old", "prod")
	expect("tenant health shop", 3, `expired_token +agent`)
	expect("token list", 0, auth.HashToken("new").String()[:8]+` .* never .* ago`)
	expect("token list shop", 0, auth.HashToken("old").String()[:8]+` .* 2020.* none in the last`)
}
