package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	// stepTimeout limits a start, a stop and a request.
	stepTimeout = 2 * time.Minute
	// tenantID is the tenant of requests without a tenant header.
	tenantID = "anonymous"
)

// server is a system under test, which consists of one or more processes.
type server struct {
	column, dir string
	processes   []*process.Process // The first process receives all requests.
	client      *client.Client
	grpcConn    *grpc.ClientConn // nil before the first gRPC request
}

func (s *server) isDuramen() bool { return s.column != prometheus && s.column != victoria }

// builds returns the columns of the Duramen binaries to measure.
func (b *bench) builds() []string {
	if b.before != "" {
		return []string{duramen, previous}
	}
	return []string{duramen}
}

// startAll starts an empty server for each Duramen binary, and then one for each other column.
func (b *bench) startAll(ctx context.Context, others ...string) ([]*server, error) {
	return startEach(slices.Concat(b.builds(), others), func(column string) (*server, error) {
		return b.start(ctx, column)
	})
}

// startClusters starts an empty cluster for each Duramen binary, and then a single node.
func (b *bench) startClusters(ctx context.Context) ([]*server, error) {
	return startEach(append(b.builds(), singleNode), func(column string) (*server, error) {
		if column == singleNode {
			return b.start(ctx, column)
		}
		return b.startCluster(ctx, column)
	})
}

func startEach(columns []string, start func(column string) (*server, error)) ([]*server, error) {
	var servers []*server
	for _, column := range columns {
		s, err := start(column)
		if err != nil {
			return nil, fmt.Errorf("start %s: %w", column, err)
		}
		servers = append(servers, s)
	}
	return servers, nil
}

// start starts a single process with an empty directory. Only Duramen gets the flags.
func (b *bench) start(ctx context.Context, column string, flags ...string) (*server, error) {
	s, binary, err := b.newServer(ctx, column)
	if err != nil {
		return nil, err
	}

	var spec process.Spec
	switch column {
	case prometheus:
		spec, err = process.Prometheus(binary, s.dir, "rule_files: ['*.rules']\n",
			"--web.enable-remote-write-receiver", "--web.enable-otlp-receiver", "--web.enable-lifecycle",
			"--enable-feature=exemplar-storage")
	case victoria:
		spec, err = process.VictoriaMetrics(binary, s.dir, "-memory.allowedBytes=1500MB", "-search.disableCache")
	default:
		spec, err = process.Duramen(binary, s.dir, append(duramenFlags(column), flags...)...)
	}
	if err != nil {
		return nil, err
	}
	return s, s.launch(ctx, spec)
}

// startCluster starts 3 nodes with all roles, in 3 zones.
func (b *bench) startCluster(ctx context.Context, column string) (*server, error) {
	s, binary, err := b.newServer(ctx, column)
	if err != nil {
		return nil, err
	}
	cfg := cluster.Config{
		Binary: binary, Dir: s.dir,
		Args: append(duramenFlags(column), "-own-metrics.enabled=false", "-tenancy.header-required=false"),
	}
	for _, zone := range []string{"a", "b", "c"} {
		cfg.Members = append(cfg.Members, cluster.Member{Name: "node-" + zone + "-0", Target: "all", Zone: zone})
	}
	c, err := cluster.New(cfg)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := c.Start(ctx, c.Nodes...); err != nil {
		c.Close()
		return nil, err
	}
	for _, n := range c.Nodes {
		s.processes = append(s.processes, n.Process)
	}
	s.connect(c.Nodes[0].URL())
	return s, c.AwaitConnected(ctx)
}

func duramenFlags(column string) []string {
	flags := []string{"-querier.result-cache-share=0"}
	if column != defaultSync {
		flags = append(flags, "-ingester.wal-sync=interval")
	}
	return flags
}

// newServer registers a server without processes for stopAll. It also returns the server's binary,
// and builds Duramen at its first use.
func (b *bench) newServer(ctx context.Context, column string) (s *server, binary string, err error) {
	switch column {
	case prometheus:
		binary, err = process.Tool("prometheus")
	case victoria:
		binary, err = process.Tool("victoria-metrics")
	case previous:
		binary = b.before
	default:
		if b.binary == "" {
			b.binary, err = process.Build(ctx, false)
		}
		binary = b.binary
	}
	if err != nil {
		return nil, "", err
	}

	s = &server{column: column}
	if s.dir, err = b.tempDir(); err != nil {
		return nil, "", err
	}
	b.servers = append(b.servers, s)
	return s, binary, nil
}

// launch starts the only process of the server.
func (s *server) launch(ctx context.Context, spec process.Spec) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	p, _, err := process.StartReady(ctx, spec)
	if err != nil {
		return err
	}
	s.processes = []*process.Process{p}
	s.connect(spec.URL)
	return nil
}

// connect creates the HTTP client. Duramen also serves the paths of Prometheus.
func (s *server) connect(url string) {
	s.client = client.Prometheus(url)
	s.client.HTTP.Timeout = stepTimeout
}

// terminate stops a single process cleanly.
func (s *server) terminate() error {
	s.client.CloseIdle()
	if err := s.processes[0].Terminate(stepTimeout); err != nil {
		return fmt.Errorf("stop %s: %w", s.column, err)
	}
	return nil
}

// bucketDir returns the default bucket of a single Duramen node.
func (s *server) bucketDir() string { return filepath.Join(s.dir, "data", "bucket") }

// stopAll kills all servers, and removes the directories of the servers under test.
func (b *bench) stopAll() (err error) {
	for _, s := range b.servers {
		if s.grpcConn != nil {
			err = errors.Join(err, s.grpcConn.Close())
		}
		if s.client != nil {
			s.client.CloseIdle()
		}
		for _, p := range s.processes {
			p.Kill()
		}
	}
	if b.s3 != nil {
		b.s3.Kill()
	}

	// A server can use the bucket in the directory of another server, so all must have exited.
	for _, s := range b.servers {
		err = errors.Join(err, os.RemoveAll(s.dir))
	}
	b.servers, b.s3 = nil, nil
	return err
}

// withPeers returns the Duramen servers and the given peers.
func withPeers(servers []*server, peers ...string) []*server {
	return slices.DeleteFunc(slices.Clone(servers), func(s *server) bool {
		return !s.isDuramen() && !slices.Contains(peers, s.column)
	})
}
