// Command ingest measures the cost of ingesting samples in real server processes. It reports CPU
// time per 1,000 samples, latency, memory, startup time and replication traffic. It sends the same
// load to Duramen, as a single node or as a cluster, and to any other selected servers, one after
// another on the same machine. It prints a result only if a query confirms that the server stored
// the samples. With -sizing, it prints the tables for capacity planning instead.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
)

// server is a system under test, which consists of one or more processes.
type server struct {
	specs []process.Spec
	// frontends are the clients for the processes that serve writes and queries. Writes are sent
	// round-robin.
	frontends []*client.Client
	// replicaAddrs are the gRPC addresses of the ingesters. remoteReplicas is the number of
	// replicas of each sample that are sent over the network.
	replicaAddrs   []string
	remoteReplicas int
	// noWAL is true if the server loses its most recent samples when it is killed. Its restart is
	// then not measured.
	noWAL bool
}

// clusters maps a name in the -servers flag to a Duramen deployment topology.
var clusters = map[string]struct {
	members        []cluster.Member
	remoteReplicas int
}{
	"duramen": {[]cluster.Member{{Name: "node-0", Target: "all"}}, 0},
	"separate": {[]cluster.Member{
		{Name: "ingester-a-0", Target: "ingester", Zone: "a"},
		{Name: "ingester-b-0", Target: "ingester", Zone: "b"},
		{Name: "ingester-c-0", Target: "ingester", Zone: "c"},
		{Name: "front-0", Target: "distributor,querier", Zone: "a"},
	}, 3},
	"all": {[]cluster.Member{
		{Name: "node-a-0", Target: "all", Zone: "a"},
		{Name: "node-b-0", Target: "all", Zone: "b"},
		{Name: "node-c-0", Target: "all", Zone: "c"},
	}, 2},
}

func serverNames() []string {
	return append(slices.Sorted(maps.Keys(clusters)), "prometheus", "debian-prometheus", "victoria-metrics")
}

// newServer configures the named server to store its data under dir. It does not start the server.
func newServer(ctx context.Context, name, dir string) (server, error) {
	switch name {
	case "prometheus":
		binary, err := process.Tool("prometheus")
		if err != nil {
			return server{}, err
		}
		return prometheus(binary, dir)
	case "debian-prometheus":
		binary, err := exec.LookPath("/usr/bin/prometheus")
		if err != nil {
			return server{}, err
		}
		return prometheus(binary, dir)
	case "victoria-metrics":
		binary, err := process.Tool("victoria-metrics")
		if err != nil {
			return server{}, err
		}
		spec, err := process.VictoriaMetrics(binary, dir)
		frontends := []*client.Client{client.Prometheus(spec.URL)}
		return server{specs: []process.Spec{spec}, frontends: frontends, noWAL: true}, err
	}

	topology, ok := clusters[name]
	if !ok {
		return server{}, fmt.Errorf("unknown server: must be one of %v", serverNames())
	}
	binary, err := process.Build(ctx, false)
	if err != nil {
		return server{}, err
	}
	c, err := cluster.New(cluster.Config{
		Binary: binary, Dir: dir, Args: []string{"-log.level=warn"}, Members: topology.members,
	})
	if err != nil {
		return server{}, err
	}

	s := server{remoteReplicas: topology.remoteReplicas}
	for _, n := range c.Nodes {
		s.specs = append(s.specs, c.Spec(n))
	}
	for _, n := range c.With("distributor") {
		s.frontends = append(s.frontends, client.Duramen(n.URL(), "bench"))
	}
	if s.remoteReplicas > 0 {
		for _, n := range c.With("ingester") {
			s.replicaAddrs = append(s.replicaAddrs, n.RPC())
		}
	}
	return s, nil
}

func prometheus(binary, dir string) (server, error) {
	spec, err := process.Prometheus(binary, dir,
		"global: {}\n", "--web.enable-remote-write-receiver", "--log.level=warn")
	return server{specs: []process.Spec{spec}, frontends: []*client.Client{client.Prometheus(spec.URL)}}, err
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "ingest:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	var l load
	f := flag.NewFlagSet("ingest", flag.ContinueOnError)
	servers := f.String("servers", "duramen,prometheus", "Comma-separated servers to measure, in order. Valid values: "+
		strings.Join(serverNames(), ", ")+". Servers that are not installed are skipped.")
	rounds := f.Int("rounds", 1, "Number of times to measure the whole list of servers.")
	versions := f.String("versions", "1,2", "Comma-separated remote-write protocol versions.")
	f.IntVar(&l.series, "series", 100_000, "Number of active series.")
	f.IntVar(&l.scrapes, "scrapes", 40, "Number of samples per series.")
	f.IntVar(&l.perRequest, "samples-per-request", 2000, "Number of samples per request.")
	f.IntVar(&l.connections, "connections", 4, "Number of concurrent requests.")
	duration.Var(f, &l.interval, "interval", 15*time.Second,
		"Time between two samples of a series. The last sample is at the current time.")
	f.Uint64Var(&l.seed, "seed", 1, "Random seed for the series.")
	f.BoolVar(&l.flush, "flush", false,
		"Flush each server after the load and print the memory usage of the flush. Duramen only.")
	f.BoolVar(&l.profile, "profile", false, "Write a CPU profile of each process to the working directory.")
	sizing := f.Bool("sizing", false, "Print the capacity planning tables instead of comparing servers.")
	if err := f.Parse(args); err != nil {
		return err
	}
	if *sizing {
		return l.printSizing(ctx)
	}

	fmt.Printf("%d series × %d samples every %s, %d samples per request, %d connections, %d CPUs, %s\n\n%s\n",
		l.series, l.scrapes, l.interval, l.perRequest, l.connections, runtime.NumCPU(), runtime.Version(), header)
	for range *rounds {
		for version := range strings.SplitSeq(*versions, ",") {
			v := client.V1
			if version == "2" {
				v = client.V2
			}
			baseline := 0.0 // CPU cost of the first server in this round
			for name := range strings.SplitSeq(*servers, ",") {
				r, err := l.measure(ctx, name, v)
				switch {
				case errors.Is(err, errNotInstalled):
					fmt.Printf("| %s | %d.0 | skipped: %v |\n", name, v, err)
					continue
				case err != nil:
					return fmt.Errorf("%s, remote write %d.0: %w", name, v, err)
				case baseline == 0:
					baseline = r.cpuPerThousand(r.cpu)
				}
				fmt.Println(r.row(name, v, baseline))
			}
		}
	}
	return nil
}
