package web

import (
	"testing"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestClusterPageShowsAFullDisk(t *testing.T) {
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), "-ingester.min-free-bytes=1000000000000000000")
	p := open(t, server.URL, "/cluster", desktop)
	p.awaitText("Writes are failing.")
	p.awaitText("disk space: failing")
	p.awaitText("1 failing")
	p.screenshot("task-cluster-full-disk")
}
