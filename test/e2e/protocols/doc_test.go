// Package protocols tests the write protocols other than remote write with their real clients,
// against real processes. `make suites ONLY=protocols` adds the tests that are slow or need large programs.
package protocols
