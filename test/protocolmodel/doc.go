// Package protocolmodel checks the membership protocol by exhaustive search of small clusters.
// ring/docs/membership.md specifies the protocol and lists the limits of the model.
//
// The model schedules the steps and the faults. The decisions come from the product: ring/record changes the
// record, ring/diskstate admits writes and proves starts, and package ring selects the zones and the quorums.
// view_test.go converts the state for these calls. The product has no switch for a safeguard, so the model
// disables one by falsifying an argument or by ignoring a result.
//
// The tests check two properties:
//
//   - Safety: a query without a warning or an error returns each acknowledged sample.
//   - Liveness: from each reachable state, protocol steps alone can reach a healthy state.
//
// These abstractions keep the search finite:
//
//   - The model follows one sample, because samples do not affect each other or the membership.
//   - There are no clocks. Any step can be delayed forever, which covers partitions, pauses and
//     bucket outages. A call and its response are one step.
//   - Distributors and queriers use any past record. An ingester fetches a record only if a rule
//     requires it, or if the record changes its witnesses.
//   - A distributor picks any disk of a zone, which covers all placements and shard sizes.
//   - A process crash that keeps the marker changes no state, so it is not a step.
//
// Start reading at state_test.go. Each rule has its own file. To print the shortest counterexample
// for each safeguard, or to check the large configurations, run:
//
//	go test ./test/protocolmodel -v -run TestSafeguardIsNecessary
//	go test ./test/protocolmodel -v -args -protocolmodel.large
package protocolmodel
