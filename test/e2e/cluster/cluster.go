// Package cluster runs clusters of real Duramen processes for end-to-end tests. New creates a
// Cluster, whose nodes run either on loopback or on simulated hosts. NewNetwork creates such hosts
// from network namespaces. The package treats processes as black boxes: it only sends signals,
// disconnects network links and sends HTTP requests.
//
// The tests in this package write and query continuously while they inject faults, and they verify
// every query result. An acknowledged sample must be returned exactly once. A sample whose request
// failed or got no response may be returned at most once. No other sample may be returned.
package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

// Member is the configuration of one process in a cluster.
type Member struct {
	// Name is the instance ID. The name of an ingester ends in "-" and its ordinal.
	Name string
	// Target is the comma-separated list of roles to run. Zone is the availability zone.
	Target, Zone string
	// Args are additional flags. They override the flags in Config.Args.
	Args []string
	// Host is the simulated host on which the process runs. It must not be shared with another
	// running process. If Host is nil, the process runs on loopback.
	Host *Host
}

// Node is a process in a cluster. It can be restarted any number of times, and keeps its addresses
// and directory.
type Node struct {
	Member
	*process.Process // The current or most recent process, or nil before the first start.

	spec              process.Spec
	http, rpc, gossip string // HTTP, gRPC and gossip addresses, as host:port.
}

// URL returns the base URL of the node's HTTP server.
func (n *Node) URL() string { return "http://" + n.http }

// RPC returns the host:port of the node's gRPC server.
func (n *Node) RPC() string { return n.rpc }

// Dir returns the node's working directory, which contains its data directory.
func (n *Node) Dir() string { return n.spec.Dir }

// Data returns the node's data directory.
func (n *Node) Data() string { return filepath.Join(n.spec.Dir, "data") }

// SetBinary selects the executable for the next start of a node on loopback, and adds the given flags.
func (n *Node) SetBinary(path string, flags ...string) {
	n.spec.Binary, n.spec.Args = path, slices.Concat(n.spec.Args, flags)
}

// Running reports whether the node has been started and has not exited.
func (n *Node) Running() bool {
	if n.Process == nil {
		return false
	}
	select {
	case <-n.Done():
		return false
	default:
		return true
	}
}

// Config is the configuration of a Cluster.
type Config struct {
	// Binary is the path of the duramen executable.
	Binary string
	// Dir is the parent directory of the bucket and of all node directories.
	Dir string
	// Args are flags for every node. Member.Args overrides them.
	Args []string
	// Members lists the processes. The first two are the gossip seeds that all nodes join. If there
	// is only one member and its target is "all", it runs as a single node without gossip, which
	// benchmarks use as a baseline.
	Members []Member
}

// Cluster is a set of processes that discover each other through gossip. It is not safe for
// concurrent use.
type Cluster struct {
	cfg   Config
	Nodes []*Node
	join  []string
}

// New assigns addresses to the members and creates an empty bucket. It starts no processes. The
// caller must call Close to kill the nodes that it starts.
func New(cfg Config) (*Cluster, error) {
	c := &Cluster{cfg: cfg}
	if err := os.MkdirAll(c.Bucket(), 0o755); err != nil {
		return nil, err
	}
	for _, m := range cfg.Members {
		if _, err := c.Add(m); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// Add adds a member to the cluster without starting it.
func (c *Cluster) Add(m Member) (*Node, error) {
	n := &Node{Member: m}
	if err := n.assignAddresses(); err != nil {
		return nil, err
	}
	if len(c.join) < 2 {
		c.join = append(c.join, n.gossip)
	}
	dir := filepath.Join(c.cfg.Dir, m.Name)
	n.spec = process.Spec{
		Name: m.Name, Binary: c.cfg.Binary, Dir: dir, URL: "http://" + n.http, Ready: "/ready",
		Args: slices.Concat([]string{
			"-target=" + m.Target, "-ring.instance-id=" + m.Name, "-ring.instance-zone=" + m.Zone,
			"-data-dir=" + filepath.Join(dir, "data"),
			"-server.http-listen-address=" + n.http, "-server.grpc-listen-address=" + n.rpc,
			"-server.enable-admin-api=true",
			"-bucket.filesystem.directory=" + c.Bucket(),
		}, c.cfg.Args, m.Args),
	}
	if m.Host != nil {
		n.spec.Args = append(n.spec.Args, "-auth.external=true") // Only the test reaches the network of the hosts.
		n.spec.Binary, n.spec.Args = m.Host.wrap(n.spec.Binary, n.spec.Args)
	}
	c.Nodes = append(c.Nodes, n)
	return n, nil
}

// assignAddresses sets the node's HTTP, gRPC and gossip addresses. A node on a simulated host uses
// fixed ports. A node on loopback uses free ports.
func (n *Node) assignAddresses() error {
	if n.Host != nil {
		at := func(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }
		n.http, n.rpc, n.gossip = at(n.Host.Service, httpPort), at(n.Host.Address,
			rpcPort), at(n.Host.Address, gossipPort)
		return nil
	}
	for _, address := range []*string{&n.http, &n.rpc, &n.gossip} {
		port, err := process.FreePort()
		if err != nil {
			return err
		}
		*address = net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	}
	return nil
}

// Bucket returns the directory that all nodes share as their filesystem bucket.
func (c *Cluster) Bucket() string { return filepath.Join(c.cfg.Dir, "bucket") }

// With returns the nodes that run the given role, including nodes with the target "all". The nodes
// are in the order in which they were added.
func (c *Cluster) With(role string) []*Node {
	var nodes []*Node
	for _, n := range c.Nodes {
		roles := strings.Split(n.Target, ",")
		if slices.Contains(roles, role) || slices.Contains(roles, "all") {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Start starts the nodes concurrently and waits until all of them are ready.
func (c *Cluster) Start(ctx context.Context, nodes ...*Node) error {
	group, groupCtx := errgroup.WithContext(ctx)
	for _, n := range nodes {
		group.Go(func() error {
			if err := c.Launch(n); err != nil {
				return err
			}
			if err := n.WaitReady(groupCtx); err != nil {
				return fmt.Errorf("%w; log tail:\n%s", err, n.LogTail(3000))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	// Wait a second time. The first ingester of a cluster is ready while it is the only member, and
	// then becomes unready until its ring state is ACTIVE.
	for _, n := range nodes {
		if err := n.WaitReady(ctx); err != nil {
			return fmt.Errorf("%w; log tail:\n%s", err, n.LogTail(3000))
		}
	}
	return nil
}

// AwaitConnected waits until every node can call all other nodes. A node can be ready before the others
// reach it. It then misses their notifications of new rules, and finds the rules up to a minute later.
func (c *Cluster) AwaitConnected(ctx context.Context) error {
	for _, n := range c.Nodes {
		if err := n.awaitResponses(ctx, len(c.Nodes)); err != nil {
			return fmt.Errorf("wait until %s reaches all nodes: %w", n.Name, err)
		}
	}
	return nil
}

// awaitResponses waits until the node's ring has the given number of members, and all of them respond.
func (n *Node) awaitResponses(ctx context.Context, members int) error {
	c := client.Duramen(n.URL(), "")
	defer c.CloseIdle()
	for {
		resp, err := c.Get(ctx, "/api/v1/cluster")
		if err != nil {
			return err
		}
		var health struct{ Members, Missing []json.RawMessage }
		if err := json.Unmarshal([]byte(resp.Body), &health); err != nil {
			return fmt.Errorf("decode %q: %w", resp.Body, err)
		}
		if len(health.Members) == members && len(health.Missing) == 0 {
			return nil
		}
		if err := service.Wait(ctx, 50*time.Millisecond); err != nil {
			return fmt.Errorf("%d members, of which %s are missing: %w", len(health.Members), health.Missing, err)
		}
	}
}

// Spec returns the process specification for starting n, including the gossip flags.
func (c *Cluster) Spec(n *Node) process.Spec {
	spec := n.spec
	if len(c.Nodes) > 1 || n.Target != "all" {
		spec.Args = append(slices.Clone(spec.Args), "-memberlist.join="+strings.Join(c.join, ","),
			"-memberlist.bind-address="+n.gossip)
	}
	return spec
}

// Launch starts a node without waiting for it to become ready.
func (c *Cluster) Launch(n *Node) error {
	p, err := process.Start(c.Spec(n))
	if err != nil {
		return err
	}
	n.Process = p
	return nil
}

// Restart stops a node with SIGTERM and starts it again. It returns an error if the node exits with
// a nonzero code.
func (c *Cluster) Restart(ctx context.Context, n *Node, timeout time.Duration) error {
	if err := n.Terminate(timeout); err != nil {
		return fmt.Errorf("stop %s: %w; log tail:\n%s", n.Name, err, n.LogTail(3000))
	}
	return c.Start(ctx, n)
}

// Close kills all nodes that are still running.
func (c *Cluster) Close() {
	for _, n := range c.Nodes {
		if n.Process != nil {
			n.Kill()
		}
	}
}

// FaultsInLogs returns the beginning of every fault, such as a panic or a data race, in the logs of
// the nodes. Each entry starts with the name of the node.
func (c *Cluster) FaultsInLogs() []string {
	var found []string
	for _, n := range c.Nodes {
		if n.Process != nil {
			for _, fault := range n.Faults() {
				found = append(found, n.Name+": "+fault)
			}
		}
	}
	return found
}
