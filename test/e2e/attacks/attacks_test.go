// Package attacks runs known attacks against real Duramen processes. The attacker is a tenant, a
// tenant's Alertmanager, or a host that can reach a port. Each test requires that the attack fails.
package attacks

import (
	"context"
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}
