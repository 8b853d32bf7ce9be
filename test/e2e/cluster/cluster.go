// Package cluster starts clusters of real processes on loopback, or on hosts of their own made of network namespaces. It
// knows no secrets of a process: it signals, it cuts cables and it speaks HTTP. The stories beside it write and ask all the
// while, and tell of each answer whether it was right: what was acknowledged is there once, what was refused or not answered
// once or not at all, and nothing else ever.
package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/test/e2e/process"
)

// Member says how a process of a cluster is to be.
type Member struct {
	// Name is the instance's id. Of an ingester it ends in "-" and its ordinal.
	Name string
	// Target names its roles, Zone its zone.
	Target, Zone string
	// Args win over those of the cluster.
	Args []string
	// Host is where it runs, with no other process beside it; nil is loopback.
	Host *Host
	// Dir is its own directory below that of the cluster; "" is its name. A disk outlives the member that wrote it, and two
	// members may have one name.
	Dir string
}

// Node is a process of a cluster. It can be started again and again on the same addresses and directory.
type Node struct {
	Member
	*process.Process // of its present or last life; nil before the first

	spec            process.Spec
	http, rpc, chat string // host:port of HTTP, gRPC and gossip
}

// URL is where the node listens for HTTP.
func (n *Node) URL() string { return "http://" + n.http }

// RPC is the host:port of the node's gRPC server.
func (n *Node) RPC() string { return n.rpc }

// Dir is the node's own directory; below it is "data".
func (n *Node) Dir() string { return n.spec.Dir }

// Data is the node's data directory.
func (n *Node) Data() string { return filepath.Join(n.spec.Dir, "data") }

// Running reports whether the node was started and has not ended.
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

// Config says how a cluster is to be.
type Config struct {
	Binary string
	// Dir takes the directories of all nodes.
	Dir string
	// Args are for every node; those of a member win over them.
	Args []string
	// Members are the processes. The first two are those that others join. A single one with target all joins nobody and is
	// a node alone, as measurements compare it.
	Members []Member
}

// Cluster is a set of processes that find each other by gossip. It belongs to one goroutine.
type Cluster struct {
	cfg   Config
	Nodes []*Node
	join  []string
}

// New picks addresses and makes an empty bucket; it starts nothing. Close ends what was started.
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

// Add adds a member to the cluster; it starts nothing.
func (c *Cluster) Add(m Member) (*Node, error) {
	n := &Node{Member: m}
	if err := n.settle(); err != nil {
		return nil, err
	}
	if len(c.join) < 2 {
		c.join = append(c.join, n.chat)
	}
	dir := filepath.Join(c.cfg.Dir, cmp.Or(m.Dir, m.Name))
	n.spec = process.Spec{
		Name: m.Name, Binary: c.cfg.Binary, Dir: dir, URL: "http://" + n.http, Ready: "/ready",
		Args: slices.Concat([]string{
			"-target=" + m.Target, "-ring.instance-id=" + m.Name, "-ring.instance-zone=" + m.Zone,
			"-data-dir=" + filepath.Join(dir, "data"),
			"-server.http-listen-address=" + n.http, "-server.grpc-listen-address=" + n.rpc,
			"-bucket.filesystem.directory=" + c.Bucket(),
		}, c.cfg.Args, m.Args),
	}
	if m.Host != nil {
		n.spec.Binary, n.spec.Args = m.Host.wrap(n.spec.Binary, n.spec.Args)
	}
	c.Nodes = append(c.Nodes, n)
	return n, nil
}

// settle gives the node its addresses.
func (n *Node) settle() error {
	if n.Host != nil {
		at := func(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }
		n.http, n.rpc, n.chat = at(n.Host.Service, httpPort), at(n.Host.Address, rpcPort), at(n.Host.Address, gossipPort)
		return nil
	}
	for _, address := range []*string{&n.http, &n.rpc, &n.chat} {
		port, err := process.FreePort()
		if err != nil {
			return err
		}
		*address = net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	}
	return nil
}

// Bucket is the directory that all nodes share as their bucket.
func (c *Cluster) Bucket() string { return filepath.Join(c.cfg.Dir, "bucket") }

// With returns the nodes whose target has a role, or is all, in the order of the members.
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

// Start starts nodes all at once and waits until each is ready.
func (c *Cluster) Start(ctx context.Context, nodes ...*Node) error {
	group, groupCtx := errgroup.WithContext(ctx)
	for _, n := range nodes {
		group.Go(func() error {
			if err := c.Launch(n); err != nil {
				return err
			}
			if err := n.WaitReady(groupCtx); err != nil {
				return fmt.Errorf("%w; the end of its log:\n%s", err, n.LogTail(3000))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	// The first ingester of a cluster is ready while it is alone, and then unready until it is ACTIVE.
	for _, n := range nodes {
		if err := n.WaitReady(ctx); err != nil {
			return fmt.Errorf("%w; the end of its log:\n%s", err, n.LogTail(3000))
		}
	}
	return nil
}

// Spec says how to start a node.
func (c *Cluster) Spec(n *Node) process.Spec {
	spec := n.spec
	if len(c.Nodes) > 1 || n.Target != "all" {
		spec.Args = append(slices.Clone(spec.Args), "-memberlist.join="+strings.Join(c.join, ","), "-memberlist.bind-address="+n.chat)
	}
	return spec
}

// Launch starts a node and does not wait for it.
func (c *Cluster) Launch(n *Node) error {
	p, err := process.Start(c.Spec(n))
	if err != nil {
		return err
	}
	n.Process = p
	return nil
}

// Restart ends a node with SIGTERM and starts it again. An exit code other than 0 is an error.
func (c *Cluster) Restart(ctx context.Context, n *Node, timeout time.Duration) error {
	if err := n.Terminate(timeout); err != nil {
		return fmt.Errorf("stop %s: %w; the end of its log:\n%s", n.Name, err, n.LogTail(3000))
	}
	return c.Start(ctx, n)
}

// Close kills what still runs.
func (c *Cluster) Close() {
	for _, n := range c.Nodes {
		if n.Process != nil {
			n.Kill()
		}
	}
}

// FaultsInLogs returns the begin of each fault that the log of a node tells of.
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
