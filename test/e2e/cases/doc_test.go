// Package cases contains regression tests for problems that users of similar systems have reported.
// Each test sends a specific input to a real server and checks the response. Tests in this package
// must finish within seconds. They start servers with package process and send requests with
// package client.
package cases
