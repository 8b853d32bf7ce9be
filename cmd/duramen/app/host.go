package app

import (
	"context"
	"io"
	"net"
	"os"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Host replaces the machine of a process, so that test/simulation can run a cluster in one program.
// The real machine applies to each field that is not set.
type Host struct {
	// Now is the wall clock. It does not affect timers.
	Now func() time.Time
	// BootID identifies the current boot of the machine.
	BootID string
	// MemoryUsage reports the memory of the process.
	MemoryUsage func() memory.Usage

	// Listen opens the HTTP and gRPC ports, and Dial connects to the gRPC ports of other members.
	Listen func(ctx context.Context, network, address string) (net.Listener, error)
	Dial   func(ctx context.Context, network, address string) (net.Conn, error)
	// Gossip carries the traffic of memberlist, and LookupIP resolves the names in memberlist.join.
	Gossip   memberlist.Transport
	LookupIP func(ctx context.Context, network, host string) ([]net.IP, error)

	// Notify replaces the receivers of the built-in Alertmanager.
	Notify alertmanager.SendFunc

	// Bucket replaces the configured object store.
	Bucket bucket.Bucket
	// VolumeSpace reports the bytes on the ingester's volume, and SyncVolume makes its WALs durable.
	VolumeSpace func(dir string) (free, size int64, err error)
	SyncVolume  func(dir *os.File) error
}

// NewOnHost is like New, for a process that runs on the given host.
func NewOnHost(cfg Config, logOutput io.Writer, host Host) (*App, error) {
	env := defaultEnvironment()
	env.host = host
	return newApp(cfg, logOutput, env)
}
