package simulation

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/cmd/duramen/app"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/faultbucket"
)

// member is one instance with its host and disk. A scenario may change the fields while the member is down.
type member struct {
	cluster  *cluster
	id, zone string
	target   string // the roles
	ip, dir  string
	tmp      string // holds the marker
	boots    int
	// standalone runs the member as a single node.
	standalone bool
	extraFlags []string

	bucketDown atomic.Bool             // for this member only
	stuck      atomic.Bool             // startup waits before it opens the gRPC port
	diskFull   atomic.Bool             // the ingester finds no free space
	liveBytes  atomic.Int64            // of the memory
	skew       atomic.Int64            // of the wall clock, in nanoseconds
	process    atomic.Pointer[process] // nil while the member is down
}

func (m *member) String() string { return m.id + "@" + m.ip }

func (m *member) has(role string) bool { return m.target == "all" || strings.Contains(m.target, role) }

func (m *member) isUp() bool { return m.process.Load() != nil }

// running returns the process of a member that must be up.
func (m *member) running() *process {
	require.True(m.cluster.t, m.isUp(), "%s is down", m)
	return m.process.Load()
}

func (m *member) flags() []string {
	flags := []string{
		"-target=" + m.target, "-data-dir=" + m.dir, "-server.enable-admin-api=true",
		"-server.http-listen-address=:9009", "-auth.external=true",
		"-bucket.filesystem.directory=unused", "-limits.overrides-file=" + m.cluster.overrides,
	}
	if !m.standalone {
		flags = append(flags, "-ring.instance-id="+m.id, "-ring.instance-zone="+m.zone,
			"-memberlist.join="+m.cluster.name, "-memberlist.advertise-address="+m.ip, "-ring.marker-dir="+m.tmp)
	}
	return slices.Concat(flags, m.cluster.flags, m.extraFlags)
}

// launch starts a process, and does not wait for it. It returns the error of a refused start.
func (m *member) launch() error {
	c := m.cluster
	require.False(c.t, m.isUp(), "%s is up", m)
	c.note("%s starts", m)
	command, err := app.Parse(m.flags(), nil)
	require.NoError(c.t, err)

	ctx, cancel := context.WithCancel(context.Background())
	p := &process{
		world: c.world, name: m.String(), ip: m.ip, network: c.network.Attach(m.ip), volume: mount(m.dir),
		terminate: cancel, exited: make(chan struct{}),
	}
	a, err := app.NewOnHost(command.Config, p, m.host(p))
	if err != nil {
		p.isolate()
		return err
	}

	m.process.Store(p)
	c.goroutines.Go(func() {
		defer close(p.exited)
		if p.err = a.Run(ctx); ctx.Err() == nil {
			c.violate("%s exits: %v", p.name, p.err)
		}
		p.isolate()
	})
	return nil
}

func (m *member) host(p *process) app.Host {
	c := m.cluster
	outages := func(op faultbucket.Op) faultbucket.Fault {
		failedUpload := c.uploadsDown.Load() && strings.Contains(op.Key, "/chunks/")
		if p.isolated.Load() || c.bucketDown.Load() || m.bucketDown.Load() || failedUpload {
			return faultbucket.Before
		}
		if op.Method == "PutIfAbsent" && strings.HasPrefix(op.Key, recordstore.Prefix) && c.lostResponses.Load() {
			return faultbucket.After
		}
		if plan := c.bucketPlan.Load(); plan != nil {
			return (*plan)(op)
		}
		return faultbucket.None
	}
	listen := func(ctx context.Context, network, address string) (net.Listener, error) {
		for m.stuck.Load() && strings.HasSuffix(address, grpcPort) && !p.isolated.Load() {
			time.Sleep(time.Second)
		}
		return p.network.Listen(ctx, network, address)
	}
	return app.Host{
		Now:         func() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) },
		BootID:      fmt.Sprint("boot-", m.boots),
		Listen:      listen,
		Dial:        p.network.Dial,
		Gossip:      p.network.Gossip(gossipPort),
		LookupIP:    c.network.LookupIP,
		Bucket:      faultbucket.New(c.t, c.bucket, outages).AllowUnusedPlans().WithDelay(&c.bucketDelay),
		MemoryUsage: func() memory.Usage { return memory.Usage{Held: m.liveBytes.Load(), Live: m.liveBytes.Load()} },
		VolumeSpace: m.volumeSpace,
		SyncVolume:  p.volume.sync,
		Notify: func(_ context.Context, n delivery.Message, _ delivery.Firewall, _ func(int64) error) delivery.Result {
			return c.receive(p, n)
		},
	}
}

func (m *member) volumeSpace(string) (free, size int64, err error) {
	if m.diskFull.Load() {
		return 0, 100 << 30, nil
	}
	return 50 << 30, 100 << 30, nil
}

// stop shuts the member down as SIGTERM does, unless it is down.
func (m *member) stop() {
	if p := m.process.Swap(nil); p != nil {
		m.cluster.note("%s stops", m)
		p.terminate()
		if <-p.exited; p.err != nil {
			m.cluster.note("%s exits: %v", m, p.err)
		}
	}
}

// kill ends the process as SIGKILL does, unless the member is down.
func (m *member) kill() {
	if p := m.process.Swap(nil); p != nil {
		m.cluster.note("%s is killed", m)
		m.dir, m.tmp = m.copyDir(m.dir), m.copyDir(m.tmp)
		p.isolate()
	}
}

// cutPower kills the process, reboots the host, and discards the unsynced ends of the WALs.
func (m *member) cutPower() {
	p := m.running()
	m.process.Store(nil)
	m.cluster.note("%s loses power", m)
	m.dir, m.tmp = m.copyDir(m.dir), m.copyDir(m.tmp)
	require.NoError(m.cluster.t, p.volume.discardUnsynced(m.dir))
	p.isolate()
	m.boots++
}
