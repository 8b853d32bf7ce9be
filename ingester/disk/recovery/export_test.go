package recovery

// This file exposes internals to the tests in package recovery_test. These tests use package
// tsdbtest, which imports this package.

const OpenMarkerName = openMarkerName

var Quarantine = quarantine
