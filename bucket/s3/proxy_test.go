package s3

import (
	"testing"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/faultproxy"
)

// proxy injects faults into the requests between a client and the S3 server.
type proxy struct{ *faultproxy.Proxy }

// startProxy starts a proxy in front of s. If a CA is given, the proxy serves TLS and requires a
// client certificate from that CA.
func startProxy(t *testing.T, s *server, ca ...*certtest.Authority) proxy {
	t.Helper()
	if len(ca) > 0 {
		return proxy{faultproxy.Start(t, s.Address(), ca[0].ServerConfig(t, true))}
	}
	return proxy{faultproxy.Start(t, s.Address(), nil)}
}

// open creates a bucket on s and returns a client that connects through the proxy.
func (p proxy) open(t *testing.T, s *server, change ...func(*Config)) *Bucket {
	t.Helper()
	return s.open(t, append(change, func(c *Config) { c.Endpoint = p.Address() })...)
}
