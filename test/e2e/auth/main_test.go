package auth

import (
	"testing"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestMain(m *testing.M) {
	processtest.SelectSmokeTests()
	m.Run()
}
