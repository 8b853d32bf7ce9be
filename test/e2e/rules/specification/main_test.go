package specification

import (
	"flag"
	"testing"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	m.Run()
}
