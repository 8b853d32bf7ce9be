// Package lifecycle tests that an acknowledged sample is visible to the next query at every stage
// of its life cycle. The stages are: in the head, in a local block, uploaded, listed in the
// manifest, and deleted from the local disk. The guarantee must also hold across restarts, crashes,
// clock jumps and bucket outages.
//
// Other tests add a compactor and a result cache. They compare query results with Prometheus' engine
// while deletions, retention and backfills change the samples.
//
// The tests run the real ingester, manifest owner, block reader and querier in one process. Only
// the clock and the bucket faults are simulated. See package querier for how a query is split
// between ingesters and the bucket.
package lifecycle
