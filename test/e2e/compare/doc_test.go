// Package compare tests "duramenctl compare" against real servers. The old system is Prometheus or, with
// -e2e.peers, VictoriaMetrics. A proxy in front of a server injects faults.
package compare
