// Package isolation checks with real processes that one tenant cannot exhaust a server. The suite
// "amplification" measures single requests. The suite "isolation" sends all of them at once, and
// observes another tenant. Package hostileinput generates the requests.
package isolation

import (
	"flag"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

var binary = flag.String("e2e.binary", "", "Absolute path of the server to test. If empty, the server is built.")

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(m)
}
