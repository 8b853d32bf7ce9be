// Package fanout tests package querier/storage/fanout against real ingesters. It compares the results from
// six ingesters in three zones with the results from a single ingester that has all samples, while
// zones become unavailable. Everything runs in one process and communicates over real gRPC.
//
// The tests bypass the distributor. They write samples of all types directly to two or three
// replicas, as a quorum write would.
package fanout
