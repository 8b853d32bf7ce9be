package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// dashboardRange is the time range of all panels.
const dashboardRange = 6 * time.Hour

// class is a group of similar queries whose cost is reported together.
//
// The number and the size of the queries are chosen so that each class has about the same share of
// VictoriaMetrics' CPU time as in public Kubernetes, node and service mesh dashboards and rules. See
// docs/evaluate/benchmarks.md before you change them.
type class struct {
	name    string
	queries []query
}

// histogramFormat is the form in which a server stores histograms.
type histogramFormat int

const (
	classicHistograms histogramFormat = iota
	nativeHistograms
	// rangeHistograms are native histograms in VictoriaMetrics, which converts them to one series per
	// bucket. The label vmrange holds the bounds of the bucket.
	rangeHistograms
)

// quantile returns the expression for a quantile of a histogram. The "increase" argument is a format
// such as "rate(%s[5m])", and "by" lists the labels to group by.
func (f histogramFormat) quantile(q, increase, name, matchers, by string) string {
	switch f {
	case classicHistograms:
		name, by = name+"_bucket", by+", le"
	case rangeHistograms:
		name, by = name+"_bucket", by+", vmrange"
	case nativeHistograms:
	}
	return fmt.Sprintf("histogram_quantile(%s, sum by (%s) (%s))", q, by, fmt.Sprintf(increase, name+matchers))
}

// dashboardClasses returns the queries for the simulated cluster. All formats give the same number
// of queries, in the same order.
func dashboardClasses(f histogramFormat) []class {
	return []class{
		{"joins", joinPanels()},
		{"`histogram_quantile`", quantilePanels(f)},
		{"other ranges", otherPanels()},
		{"one node", hostPanels()},
		{"instant", instantQueries(f)},
	}
}

// each returns every template once for every value, with the value in place of the placeholder.
func each(placeholder string, values []string, templates ...string) (all []string) {
	for _, v := range values {
		for _, template := range templates {
			all = append(all, strings.ReplaceAll(template, placeholder, v))
		}
	}
	return all
}

// optional marks queries whose result may be empty, such as alerts and panels for unused features.
func optional(queries []query) []query {
	for i := range queries {
		queries[i].mayBeEmpty = true
	}
	return queries
}

func namespaceNames() (names []string) {
	for _, n := range namespaces {
		names = append(names, n.name)
	}
	return names
}

// Info metrics are deduplicated before a join, in case their exporter runs twice.
const (
	withOwner = ` * on (namespace, pod) group_left (workload) ` +
		`max by (namespace, pod, workload) (pod_owner{cluster="eu-west", namespace="$ns", kind=~"deployment|job"})`
	withHost = ` * on (cluster, namespace, pod) group_left (host) ` +
		`topk by (cluster, namespace, pod) (1, max by (cluster, namespace, pod, host) (pod_info{host_network="false"}))`
)

func joinPanels() []query {
	const traffic = `rate(pod_network_$name_total{cluster="eu-west", namespace="$ns"}[2m])`
	network := slices.Concat(netCounters, netFaults)
	return panels(dashboardRange, time.Minute, slices.Concat(
		each("$name", network,
			`sum by (namespace) (rate(pod_network_$name_total{job="containers"}[2m])`+withHost+`)`),
		each("$ns", []string{"booking", "platform"}, each("$name", network,
			`sort_desc(sum by (workload) (`+traffic+withOwner+`))`,
			`sum by (pod) (`+traffic+withHost+`)`)...),
		each("$name", network, `avg by (namespace) (rate(pod_network_$name_total{job="containers"}[2m])`+withHost+`)`),
		each("$ns", namespaceNames()[:2],
			`sum by (workload) (rate(container_cpu_seconds_total{namespace="$ns", image!=""}[2m])`+withOwner+`)`,
			`sum by (workload) (container_memory_used_bytes{namespace="$ns", container!=""}`+withOwner+`)`,
			`sum(container_requests{namespace="$ns", resource="cpu"} and on (pod) (pod_phase{phase="running"} == 1))`,
			`max by (container) (container_memory_used_bytes{namespace="$ns"} / on (pod, container) `+
				`container_limits{namespace="$ns", resource="memory"})`),
	)...)
}

func quantilePanels(f histogramFormat) []query {
	var used, unused []string
	for _, q := range []string{"0.5", "0.9", "0.99"} {
		quantile := func(increase, name, protocol string) string {
			matchers := `{cluster="eu-west", service=~"$service", caller=~"(web|mobile)", caller_namespace=~"edge", ` +
				`encrypted="true", protocol="` + protocol + `"}`
			return f.quantile(q, increase, name, matchers, "caller, caller_namespace")
		}
		const irate, rate = "irate(%s[1m])", "rate(%s[2m])"
		used = append(used,
			// This dashboard also supports an older version of the exporter, which used seconds.
			quantile(irate, rpcHistograms[0], "grpc")+" / 1000 or "+quantile(irate, "rpc_latency_seconds", "grpc"),
			quantile(irate, rpcHistograms[1], "grpc"),
			quantile(rate, rpcHistograms[2], "grpc"))
		for _, name := range rpcHistograms[:2] {
			unused = append(unused, quantile(irate, name, "http"))
		}
	}
	return slices.Concat(
		panels(dashboardRange, scrapeInterval, each("$service", services[:4], used...)...),
		optional(panels(dashboardRange, scrapeInterval, each("$service", services[:6], unused...)...)))
}

func otherPanels() []query {
	const calls = `rpc_calls_total{service=~"$service", caller=~"(web|mobile)", caller_namespace=~"edge"`
	return slices.Concat(
		panels(dashboardRange, scrapeInterval, each("$service", services,
			`round(sum by (caller, status) (irate(`+calls+`}[2m])), 0.01)`,
			`sum by (caller) (rate(`+calls+`, status!~"5.."}[2m])) / sum by (caller) (rate(`+calls+`}[2m]))`,
		)...),
		panels(dashboardRange, time.Minute, each("$service", services,
			`sum by (container) (rate(container_cpu_seconds_total{namespace="booking", pod=~"$service-.*"}[2m]))`,
			`max by (pod) (container_memory_resident_bytes{namespace="booking", pod=~"$service-.*", image!=""})`,
			`sum by (pod) (rate(pod_network_received_bytes_total{namespace="booking", pod=~"$service-.*"}[2m]))`,
			`sum(container_limits{namespace="booking", container="$service", resource="memory"})`,
		)...),
		optional(panels(dashboardRange, time.Minute, each("$service", services,
			`sum by (caller) (irate(rpc_stream_messages_total{service=~"$service", caller=~"(web|mobile)"}[2m]))`,
		)...)),
		panels(dashboardRange, time.Minute, each("$ns", namespaceNames(),
			`sum by (pod) (rate(container_cpu_seconds_total{cluster="eu-west", namespace="$ns"}[2m]))`,
			`sum by (pod) (container_memory_used_bytes{cluster="eu-west", namespace="$ns", container!=""})`,
			`topk(5, sum by (pod) (rate(container_written_bytes_total{namespace="$ns"}[2m])))`,
			`ceil(sum by (container) (rate(container_read_bytes_total{namespace="$ns"}[2m]) + `+
				`rate(container_written_bytes_total{namespace="$ns"}[2m])))`,
			`sum(increase(container_throttled_periods_total{namespace="$ns"}[5m])) / `+
				`sum(increase(container_periods_total{namespace="$ns"}[5m]))`,
			`sum(container_requests{namespace="$ns", resource="memory"}) / scalar(sum(host_memory_total_bytes))`,
			`count(container_ready{namespace="$ns"} == 0) or vector(0)`,
			`8 * sum by (host) (irate(pod_network_sent_bytes_total{namespace="$ns"}[2m]))`,
		)...),
		panels(dashboardRange, time.Minute,
			`sum by (namespace) (rate(container_cpu_seconds_total{cluster="eu-west"}[2m]))`,
			`sum by (namespace) (container_memory_resident_bytes{cluster="eu-west", container!=""})`,
			`1 - avg without (cpu, mode) (rate(host_cpu_seconds_total{mode="idle"}[2m]))`,
			`max by (instance) (max_over_time(host_load[10m]))`,
			`rate(host_disk_busy_seconds_total{device=~"sd.+"}[2m]) / scalar(count(host_disk_size_bytes))`,
			`label_replace(sum by (status) (rate(rpc_calls_total[2m])), "class", "${1}xx", "status", "(.)..")`,
		))
}

func hostPanels() []query {
	const host = `{job="hosts", instance="$host"`
	viewed := []string{hostName(1), hostName(3), hostName(5), hostName(7), hostName(9)}
	return panels(dashboardRange, scrapeInterval, each("$host", viewed,
		slices.Concat(
			each("$name", memoryKinds, `host_memory_$name_bytes`+host+`}`),
			each("$name", memoryKinds[:4], `100 * host_memory_$name_bytes`+host+`} / host_memory_total_bytes`+host+`}`),
			each("$name", kernelObjects, `host_$name`+host+`}`, `host_$name_limit`+host+`}`),
			each("$name", slices.Concat(kernelEvents, kernelFaults), `rate(host_$name_total`+host+`}[2m])`),
			each("$name", diskCounters, `rate(host_disk_$name_total`+host+`, device=~"sd[a-z]+"}[2m])`),
			each("$name", slices.Concat(netCounters, netFaults), `8 * rate(host_network_$name_total`+host+`}[2m])`),
			each("$name", cpuModes[:3], `sum(rate(host_cpu_seconds_total`+host+`, mode="$name"}[2m])) / `+
				`scalar(count(count by (cpu) (host_cpu_seconds_total`+host+`})))`),
			[]string{
				`host_load` + host + `}`,
				`up` + host + `}`,
				`host_disk_free_bytes` + host + `}`,
				`1 - host_disk_free_bytes` + host + `} / host_disk_size_bytes` + host + `}`,
				`avg by (mode) (rate(host_cpu_seconds_total` + host + `, mode=~"iowait|steal"}[2m])) > 0`,
			},
		)...)...)
}

// instantQueries returns the queries of tables, recording rules, alerts and dashboard variables.
func instantQueries(f histogramFormat) []query {
	network := slices.Concat(netCounters, netFaults)
	tables := each("$ns", namespaceNames(), slices.Concat(
		each("$name", network,
			`sum by (pod) (rate(pod_network_$name_total{cluster="eu-west", namespace="$ns"}[2m])`+withHost+`)`,
			`avg by (workload) (rate(pod_network_$name_total{cluster="eu-west", namespace="$ns"}[2m])`+withOwner+`)`),
		each("$name", []string{"read", "written"},
			`sum by (pod) (rate(container_$name_bytes_total{namespace="$ns", container!="", image=~".+"}[2m]))`),
		each("$name", []string{"used", "resident", "cached"},
			`sum by (pod) (container_memory_$name_bytes{cluster="eu-west", namespace="$ns", container!=""})`),
		each("$name", network,
			`sum by (pod) (rate(pod_network_$name_total{cluster="eu-west", namespace="$ns"}[2m]))`,
			`sum by (workload) (rate(pod_network_$name_total{cluster="eu-west", namespace="$ns"}[2m])`+withOwner+`)`),
		each("$name", []string{"requests", "limits"},
			`sum by (pod) (container_$name{cluster="eu-west", namespace="$ns", resource="cpu"})`,
			`sum by (workload) (container_$name{namespace="$ns", resource="memory"}`+withOwner+`)`,
			`sum by (pod) (container_memory_used_bytes{namespace="$ns", image!=""}) / `+
				`sum by (pod) (container_$name{namespace="$ns", resource="memory"})`),
		[]string{
			`count(pod_info{namespace="$ns"})`,
			`count by (workload, kind) (pod_owner{cluster="eu-west", namespace="$ns"})`,
			`sum by (phase) (pod_phase{cluster="eu-west", namespace="$ns"})`,
			`topk(10, sum by (pod) (increase(container_restarts_total{namespace="$ns"}[6h])))`,
			`sum(rate(container_cpu_seconds_total{namespace="$ns"}[2m])) / sum(container_limits{resource="cpu"})`,
			`label_join(max by (namespace, workload) (pod_owner{namespace="$ns"}), "id", "/", "namespace", "workload")`,
		},
	)...)
	rules := slices.Concat(
		each("$name", []string{"used", "resident", "cached"}, `container_memory_$name_bytes{image!=""}`+withHost),
		each("$name", []string{"requests", "limits"}, each("$resource", []string{"cpu", "memory"},
			`container_$name{resource="$resource"} * on (namespace, pod) group_left () `+
				`max by (namespace, pod) (pod_phase{phase=~"pending|running"} == 1)`,
			`sum by (namespace) (max by (namespace, pod, container) (container_$name{resource="$resource"}))`)...),
		each("$name", rpcHistograms, f.quantile("0.9", "rate(%s[5m])", "$name", `{caller="web"}`, "service")),
		each("$name", network, `sum by (host) (rate(pod_network_$name_total[5m])`+withHost+`)`),
		each("$name", []string{"5m", "30m", "1h", "6h"},
			`sum by (service) (rate(rpc_calls_total{status=~"5.."}[$name])) / `+
				`sum by (service) (rate(rpc_calls_total[$name]))`,
			`sum without (cpu) (increase(host_cpu_seconds_total{mode!="idle"}[$name]))`),
		each("$name", services,
			f.quantile("0.99", "rate(%s[5m])", rpcHistograms[0], `{service="$name"}`, "service"),
			`sum(rate(rpc_calls_total{service="$name"}[5m]))`,
			`sum(increase(rpc_calls_total{service="$name", status!~"5.."}[6h]))`),
		each("$name", diskCounters, `sum without (device) (rate(host_disk_$name_total[5m]))`),
	)
	alerts := slices.Concat(
		each("$name", kernelObjects, `host_$name{job="hosts"} / host_$name_limit{job="hosts"} > 0.9`),
		each("$name", netFaults,
			`rate(host_network_$name_total[2m]) / rate(host_network_sent_packets_total[2m]) > 0.01`),
		each("$name", kernelFaults, `increase(host_$name_total{job="hosts"}[10m]) > 0`),
		each("$name", services,
			`replicas_wanted{workload="$name"} != replicas_available{workload="$name"} and `+
				`changes(replicas_updated{workload="$name"}[10m]) == 0`,
			`max by (pod) (container_ready{pod=~"$name-.*"} == 0) * on (pod) group_left (host) pod_info`,
			`(time() - backup_last_success_seconds{cluster="eu-west", database=~"$name(-replica)?"} > 86400) `+
				`unless on (database) backup_paused{cluster="eu-west"} == 1`,
			`sum by (pod) (rate(container_cpu_seconds_total{container="$name", image=~".+"}[15m])) / `+
				`sum by (pod) (container_limits{container="$name", resource="cpu"}) > 0.95`,
			`max by (pod) (container_memory_used_bytes{container="$name"} / on (pod, container) `+
				`container_limits{container="$name", resource="memory"}) > 0.95`,
			`sum(rate(rpc_calls_total{service="$name"}[30m])) < `+
				`0.1 * sum(rate(rpc_calls_total{service="$name"}[30m] offset 3h))`,
			`absent(up{job="rpc", pod=~"$name-.*"} == 1)`,
			`max_over_time(queue_oldest_message_seconds{service="$name"}[5m]) > 300`,
			`sum(rate(rpc_calls_total{service="$name", status=~"5.."}[1h])) > 2 and `+
				`sum(rate(rpc_calls_total{service="$name", status=~"5.."}[5m])) > 2`),
		each("$ns", namespaceNames(),
			`(max by (namespace, pod) (pod_phase{namespace="$ns", phase=~"pending|unknown"})`+withOwner+`) > 0`,
			`increase(container_restarts_total{namespace="$ns"}[15m]) > 2 `+
				`unless on (pod) pod_phase{phase="failed"} > 0`,
			`sum by (pod) (increase(container_throttled_periods_total{namespace="$ns"}[5m])) / `+
				`sum by (pod) (increase(container_periods_total{namespace="$ns"}[5m])) > 0.25`),
		[]string{`predict_linear(host_disk_free_bytes[6h], 86400) < 0 and host_disk_free_bytes < 1e10`},
	)

	all := slices.Concat(panels(0, 0, slices.Concat(tables, rules)...), optional(panels(0, 0, alerts...)))
	for _, selector := range each("$ns", namespaceNames(), `pod_owner{cluster="eu-west", namespace="$ns"}`) {
		for _, name := range []string{"cluster", "workload", "kind", "pod"} {
			all = append(all, query{path: "/label/" + name + "/values", selector: selector, lookback: dashboardRange})
		}
	}
	return all
}
