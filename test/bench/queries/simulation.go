package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
)

// These constants set the size of the simulated Kubernetes cluster.
const (
	scrapeInterval = 30 * time.Second
	// simulatedScrapes covers the range of the dashboards and the windows of their first steps.
	simulatedScrapes = int((dashboardRange + 15*time.Minute) / scrapeInterval)

	hosts = 12
	// replicas is the number of pods of a workload.
	replicas = 4
	// rolloutFraction is the fraction of the workloads whose pods are replaced during the simulation.
	rolloutFraction = 0.4
	// buckets is the number of buckets of a histogram. Their upper bounds are 1, 2, 4 and so on.
	buckets = 20
)

var (
	// namespaces lists the namespaces and their workloads.
	namespaces = []struct {
		name      string
		workloads []string
	}{
		{"booking", services},
		{"analytics", []string{"collector", "enricher", "exporter", "notebook", "planner", "stream", "warehouse"}},
		{"platform", []string{"autoscaler", "certs", "dns", "ingress", "logs", "policy", "registry", "secrets"}},
		{"staging", []string{"fares", "gateway", "loadtest", "mailer", "search", "seats", "tickets", "wallet"}},
	}
	// services are the workloads that expose RPC metrics.
	services = []string{
		"accounts", "baggage", "checkin", "fares", "gateway", "loyalty", "refunds", "routes", "search", "seats",
		"tickets", "wallet",
	}
	rpcHistograms = []string{"rpc_latency_milliseconds", "rpc_request_bytes", "rpc_response_bytes"}

	cpuModes     = []string{"idle", "user", "system", "iowait", "softirq", "steal"}
	memoryKinds  = []string{"free", "available", "cached", "buffers", "active", "inactive", "dirty", "slab", "mapped"}
	kernelEvents = []string{
		"context_switches", "interrupts", "forks", "page_faults", "pages_in", "pages_out", "tcp_segments_in",
		"tcp_segments_out", "tcp_opens", "udp_datagrams_in", "udp_datagrams_out", "icmp_messages",
	}
	kernelFaults  = []string{"oom_kills", "tcp_overflows", "udp_errors", "memory_errors"}
	kernelObjects = []string{"processes", "threads", "open_files", "sockets", "tracked_connections", "timers"}
	diskCounters  = []string{"reads", "writes", "read_bytes", "written_bytes", "merges"}
	netCounters   = []string{"received_bytes", "sent_bytes", "received_packets", "sent_packets"}
	netFaults     = []string{"received_drops", "sent_drops"}
)

// behavior determines how the value of a series changes between scrapes.
type behavior int

const (
	constant behavior = iota
	gauge
	counter
	// distribution is a histogram. It is sent as one native series or as several classic series.
	distribution
)

// metric is a simulated metric with fixed labels.
type metric struct {
	labels   labels.Labels
	behavior behavior
	// level is the value of a constant, the mean of a gauge, or the events per second of a counter or
	// histogram. Values are multiples of unit.
	level, unit float64
}

// target is a source of metrics, such as a host or a pod. Its metrics share their timestamps.
type target struct {
	// The target exists at the scrapes in [first, end). Its counters reset at the scrape restart.
	first, end, restart int
	metrics             []metric
}

// scope adds metrics with common labels to a target.
type scope struct {
	target *target
	pairs  []string // label names and values
}

func (s scope) with(pairs ...string) scope { return scope{s.target, slices.Concat(s.pairs, pairs)} }

func (s scope) add(name string, b behavior, level, unit float64) {
	s.target.metrics = append(s.target.metrics,
		metric{labels.FromStrings(s.with("__name__", name).pairs...), b, level, unit})
}

func hostName(i int) string { return fmt.Sprintf("worker-%02d", i%hosts) }

// simulateCluster returns the hosts and pods of the cluster. The result is the same in every call.
func simulateCluster() (targets []*target) {
	rnd := rand.New(rand.NewPCG(1, 0))
	newScope := func(first, end int) scope {
		t := &target{first: first, end: end, restart: first + rnd.IntN(10*simulatedScrapes)}
		targets = append(targets, t)
		return scope{t, []string{"cluster", "eu-west"}}
	}

	for i := range hosts {
		addHostMetrics(newScope(0, simulatedScrapes).with("job", "hosts", "instance", hostName(i)))
	}
	for _, namespace := range namespaces {
		for _, workload := range namespace.workloads {
			rollout := simulatedScrapes
			if rnd.Float64() < rolloutFraction {
				rollout = rnd.IntN(simulatedScrapes)
			}
			for replica := range replicas {
				// A rollout replaces one pod at a time. The old and the new pod overlap by one scrape.
				replaced := rollout + 2*replica
				for _, life := range [][2]int{{0, replaced + 1}, {replaced, simulatedScrapes}} {
					if life[0] >= simulatedScrapes {
						continue
					}
					name := fmt.Sprintf("%s-%08x-%d", workload, rnd.Uint32(), replica)
					pod := newScope(life[0], life[1]).with("namespace", namespace.name, "pod", name)
					addPodMetrics(pod, workload, hostName(rnd.IntN(hosts)), rnd)
					if namespace.name == "booking" {
						addRPCMetrics(pod.with("job", "rpc", "instance", name+":9102"), workload)
					}
				}
			}
		}
	}
	return targets
}

func addHostMetrics(host scope) {
	host.add("up", constant, 1, 1)
	host.add("host_memory_total_bytes", constant, 64<<30, 1)
	host.add("host_load", gauge, 3, 0.01)
	for cpu := range 8 {
		for i, mode := range cpuModes {
			host.with("cpu", strconv.Itoa(cpu), "mode", mode).
				add("host_cpu_seconds_total", counter, 0.5/float64(int(1)<<i), 0.01)
		}
	}
	for _, kind := range memoryKinds {
		host.add("host_memory_"+kind+"_bytes", gauge, 6e9, 4096)
	}
	for _, name := range kernelEvents {
		host.add("host_"+name+"_total", counter, 300, 1)
	}
	for _, name := range kernelFaults {
		host.add("host_"+name+"_total", constant, 0, 1)
	}
	for _, name := range kernelObjects {
		host.add("host_"+name, gauge, 900, 1)
		host.add("host_"+name+"_limit", constant, 1<<16, 1)
	}
	for _, device := range []string{"sda", "sdb"} {
		disk := host.with("device", device)
		for _, name := range diskCounters {
			disk.add("host_disk_"+name+"_total", counter, 4000, 1)
		}
		disk.add("host_disk_busy_seconds_total", counter, 0.2, 0.001)
		disk.add("host_disk_free_bytes", gauge, 2e11, 4096)
		disk.add("host_disk_size_bytes", constant, 5e11, 1)
	}
	for _, device := range []string{"lo", "ens5", "ens6", "bridge0"} {
		for _, name := range netCounters {
			host.with("device", device).add("host_network_"+name+"_total", counter, 5e4, 1)
		}
		for _, name := range netFaults {
			host.with("device", device).add("host_network_"+name+"_total", constant, 0, 1)
		}
	}
}

func addPodMetrics(pod scope, workload, host string, rnd *rand.Rand) {
	uid := fmt.Sprintf("%016x%016x", rnd.Uint64(), rnd.Uint64())
	state := pod.with("job", "cluster-state", "instance", "cluster-state:8080", "uid", uid)
	state.with("host", host, "host_network", "false").add("pod_info", constant, 1, 1)
	state.with("workload", workload, "kind", "deployment").add("pod_owner", constant, 1, 1)
	state.with("phase", "running").add("pod_phase", constant, 1, 1)
	for _, phase := range []string{"pending", "failed", "unknown"} {
		state.with("phase", phase).add("pod_phase", constant, 0, 1)
	}

	agent := pod.with("job", "containers", "instance", host+":4194", "host", host)
	for _, name := range netCounters {
		agent.with("cgroup", "/pods/"+uid).add("pod_network_"+name+"_total", counter, 1e4, 1)
	}
	for _, name := range netFaults {
		agent.with("cgroup", "/pods/"+uid).add("pod_network_"+name+"_total", counter, 0.002, 1)
	}

	for _, name := range []string{workload, "proxy"} {
		spec := state.with("container", name)
		spec.add("container_ready", constant, 1, 1)
		spec.add("container_restarts_total", counter, 0.00002, 1)
		for _, bound := range []string{"requests", "limits"} {
			spec.with("resource", "cpu").add("container_"+bound, constant, 0.5, 1)
			spec.with("resource", "memory").add("container_"+bound, constant, 1<<30, 1)
		}

		cgroup := fmt.Sprintf("/pods/%s/%016x%016x.scope", uid, rnd.Uint64(), rnd.Uint64())
		usage := agent.with("container", name, "image", "registry.example.com/"+name+":2.7", "cgroup", cgroup)
		usage.add("container_cpu_seconds_total", counter, 0.2, 1e-6)
		usage.add("container_periods_total", counter, 10, 1)
		usage.add("container_throttled_periods_total", counter, 0.1, 1)
		usage.add("container_read_bytes_total", counter, 2000, 1)
		usage.add("container_written_bytes_total", counter, 3000, 1)
		for _, kind := range []string{"used", "resident", "cached"} {
			usage.add("container_memory_"+kind+"_bytes", gauge, 3e8, 4096)
		}
	}
}

func addRPCMetrics(pod scope, service string) {
	pod.add("up", constant, 1, 1)
	for _, caller := range []string{"web", "mobile"} {
		calls := pod.with("service", service, "service_version", "2.7", "protocol", "grpc", "encrypted", "true",
			"caller", caller, "caller_namespace", "edge", "caller_identity", "edge/"+caller+".clients.example.com")
		for i, status := range []string{"200", "503"} {
			rate := []float64{20, 0.2}[i]
			calls.with("status", status).add("rpc_calls_total", counter, rate, 1)
			for _, name := range rpcHistograms {
				calls.with("status", status).add(name, distribution, rate, 1)
			}
		}
	}
}
