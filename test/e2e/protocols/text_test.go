package protocols

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/repo"
)

// TestQuickStartCommand runs the curl command of the README against a server without any settings.
func TestQuickStartCommand(t *testing.T) {
	t.Parallel()
	root, err := repo.Root()
	require.NoError(t, err)
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	command := string(regexp.MustCompile(`(?m)^curl -d .*/import/prometheus$`).Find(readme))
	require.NotEmpty(t, command)

	server := processtest.Duramen(t, duramenBinary, t.TempDir())
	command = strings.Replace(command, "localhost:9009", strings.TrimPrefix(server.URL, "http://"), 1)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", command+" --fail-with-body").CombinedOutput()
	require.NoError(t, err, "%s", out)

	series, err := client.Duramen(server.URL, "").Samples(t.Context(), `temperature{room="kitchen"}`, client.Now(), 60_000)
	require.NoError(t, err)
	require.Len(t, series, 1)
	require.InDelta(t, 21.5, series[0].Values[0].V, 0)

	res := send(t, http.MethodPost, server.URL+"/api/v1/import/prometheus", []byte("good 1\nbad{a=\"1\",a=\"2\"} 1"))
	require.Equal(t, http.StatusBadRequest, res.status)
	require.Contains(t, res.body, "1 of 2 samples were discarded, the rest were stored\nduplicate_label_name")
}
