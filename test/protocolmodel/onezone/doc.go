// Package onezone checks by exhaustive search that a query may read only one zone after a proof.
// docs/concepts/cluster-reads.md#the-proof describes the protocol.
//
// The sums come from ingester/head/samplesums, and the decisions from querier/storage/fanout/zoneproof. The model
// supplies the TSDB. It disables a safeguard by falsifying an argument or by ignoring a result.
//
// The property is that a query with a proof returns each sample that any ingester of its quorum had acknowledged
// when the query began. The parent package shows that a quorum has all acknowledged samples.
//
// Any write can reach any ingester at any time, or never. That covers distributor restarts, retries, late writes,
// rejections, ring changes and all shard sizes. Ingesters are therefore independent: the search lists the
// histories of one ingester, and combines them.
package onezone
