package docs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const hostingPage = "docs/how-to/host-teams.md"

// TestHostTwoTeams follows the hosting guide with a real Prometheus. It shortens the page's intervals.
func TestHostTwoTeams(t *testing.T) {
	s := newProcedure(t, hostingPage, "host teams")
	s.step()
	require.Contains(t, s.step(), "configuration is valid")
	config, err := os.ReadFile(filepath.Join(s.work, "duramen.yaml"))
	require.NoError(t, err)
	s.startNode(string(config) + "  rule_query_offset: 0s\n")

	prometheus := s.config("15s", "1s", "http://"+documentedDuramenAddr, s.duramen.URL, "localhost:9999", "127.0.0.1:1")
	binary, err := process.Tool("prometheus")
	require.NoError(t, err)
	spec, err := process.Prometheus(binary, filepath.Join(s.dir, "prometheus"),
		strings.Replace(prometheus, "credentials_file: ", "credentials_file: "+s.work+"/", 1))
	require.NoError(t, err)
	processtest.Start(t, spec)

	s.repeatStepUntil(`job="checkout"`)
	require.Contains(t, s.failingStep(1), `credential "search-team" does not cover tenant "shop"`)
	s.step("15s", "1s")
	s.repeatStepUntil(`"summary":"checkout is down."},"state":"firing"`)
	require.Regexp(t, `"tenant":"shop".*"max_series":500000`, s.step())
}

// repeatStepUntil runs the next shell block of the procedure until its output contains a text.
func (s *procedure) repeatStepUntil(text string) {
	s.t.Helper()
	b := s.next("sh")
	poll.Until(s.t, func() error {
		if output := s.run(s.t, s.page, b.text); !strings.Contains(output, text) {
			return fmt.Errorf("%s\nprints %s", b.text, output)
		}
		return nil
	}, time.Minute, 250*time.Millisecond)
}
