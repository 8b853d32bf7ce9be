// Package migration tests migrations between Duramen and Prometheus, Thanos, Cortex and Mimir. One
// system writes a bucket, another opens it, and both must return the same query results. With
// -e2e.peers, the tests run real Thanos and Cortex binaries. Without it, they use the buckets and
// query results that were recorded from these systems in testdata.
package migration
