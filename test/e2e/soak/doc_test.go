// Package soak contains a soak test that simulates several days of operation. One server runs on an
// accelerated clock, while the test verifies query results and checks that resource usage does not
// grow. The test is skipped unless -soak.days is set, as "make suites ONLY=soak" does. See package e2e for the
// ledger that the verification is based on.
package soak
