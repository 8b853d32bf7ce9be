package target

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestSelectTenantDoesNotGuess(t *testing.T) {
	whoami := func(response string) string {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, response)
		}))
		t.Cleanup(server.Close)
		return server.URL
	}
	home := t.TempDir()
	require.NoError(t, cli.UpdateContexts(cli.Env{Variables: []string{"HOME=" + home}}, func(all *cli.Contexts) error {
		all.Current, all.ByName["pay"] = "pay", cli.Context{Tenant: "pay"}
		return nil
	}))

	for name, c := range map[string]struct {
		server             cli.Server
		inBucket, variable string
		want               string // "" for an error
	}{
		"single node":           {inBucket: "duramen", want: "anonymous"},
		"flag":                  {server: cli.Server{Tenant: "a"}, inBucket: "b", want: "a"},
		"only tenant of token":  {server: cli.Server{URL: whoami(`{"tenant": "pay"}`)}, want: "pay"},
		"several tenants":       {server: cli.Server{URL: whoami(`{"tenant": ""}`)}},
		"reserved tenant":       {server: cli.Server{URL: whoami(`{"tenant": "duramen"}`)}},
		"other tenant":          {inBucket: "pay"},
		"token without a URL":   {server: cli.Server{TokenFile: "pay.token"}},
		"token in the variable": {variable: "DURAMENCTL_TOKEN=secret"},
		"current context":       {variable: "HOME=" + home},
	} {
		t.Run(name, func(t *testing.T) {
			flags := Flags{Bucket: t.TempDir()}
			if c.inBucket != "" {
				require.NoError(t, os.Mkdir(filepath.Join(flags.Bucket, c.inBucket), 0o700))
				require.NoError(t, os.WriteFile(filepath.Join(flags.Bucket, c.inBucket, "object"), nil, 0o600))
			}
			env := cli.Env{Stderr: io.Discard, Variables: []string{c.variable}}
			err := flags.WithBucket(t.Context(), env, func(b *Bucket) error {
				return b.SelectTenant(t.Context(), &c.server)
			})
			if c.want == "" {
				require.ErrorContains(t, err, "-tenant")
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.want, c.server.Tenant)
		})
	}
}
