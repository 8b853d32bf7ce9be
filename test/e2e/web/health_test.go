package web

import (
	"testing"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestClusterPageShowsAFullDisk(t *testing.T) {
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), "-ingester.min-free-bytes=1000000000000000000")
	p := open(t, server.URL, "/cluster", desk)
	p.reads("Writes are failing.")
	p.reads("disk space: failing")
	p.reads("1 failing")
	p.picture("task-cluster-full-disk")
}
