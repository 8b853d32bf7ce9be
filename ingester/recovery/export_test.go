package recovery

// This file exposes internals to the tests in package recovery_test. Those tests use package tsdbtest,
// which imports this package.

const OpenMarkName = openMarkName

var Quarantine = quarantine
