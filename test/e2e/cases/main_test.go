package cases

import (
	"context"
	"flag"
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/e2e/client"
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

// start starts a server that stores its data under dir. The server is killed at the end of the
// test.
func start(t *testing.T, dir string, args ...string) *process.Process {
	t.Helper()
	return processtest.Duramen(t, duramenBinary, dir, args...)
}

// newClient returns a client that sends requests to p as the given tenant. If tenant is empty, the
// client sends no tenant header.
func newClient(t *testing.T, p *process.Process, tenant string) *client.Client {
	c := client.Duramen(p.URL, tenant)
	t.Cleanup(c.CloseIdle)
	return c
}
