// Package e2e contains end-to-end tests that run real processes on loopback. The scenarios include
// a Prometheus that writes while Duramen is killed, a disk that fills up, and a shutdown under
// load. The package consists of tests only.
//
// Most tests check query results against a ledger, which records the outcome of every write
// request. An acknowledged sample must be returned exactly once. A sample whose request failed or
// got no response may be returned at most once. A sample that was never sent must not be returned.
// Read package ledger first.
package e2e
