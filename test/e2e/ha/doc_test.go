// Package ha tests the deduplication of HA pairs with two real Prometheus servers, on a single node
// and in a cluster with separate distributors and ingesters. The default form takes about 40
// seconds. `make suites ONLY=ha` runs the full form, with realistic scrape intervals and several failovers.
package ha
