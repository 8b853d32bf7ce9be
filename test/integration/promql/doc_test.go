// Package promql runs the upstream PromQL test scripts of Prometheus against an in-process Duramen.
// Samples are written through the distributor with remote write and read through the querier. Half
// of the samples are flushed to blocks in the bucket, so that queries cover both storage tiers. The
// tests start no processes.
package promql
