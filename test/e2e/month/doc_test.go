// Package month tests a cluster of three zones during 30 simulated days, with an upgrade from the previous
// release in the middle. The cluster uses tokens, HA pairs, OTLP, rules, notifications, retention by selector,
// rollups and packing. The test compares query results with the acknowledged writes, and checks that the use
// of resources does not grow.
//
// The clock advances in jumps: see package jumpclock. A stretch is a period without jumps, in which the test
// checks rules and notifications. The test is skipped unless -month.run is set, as "make suites ONLY=month" does.
package month
