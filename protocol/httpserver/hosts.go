package httpserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/grafana/regexp"
)

// RejectDNSRebinding returns a handler that protects loopback connections against DNS rebinding. In
// that attack, a web page points its own host name at 127.0.0.1, so that the browser lets the page
// read this server's responses.
//
// The handler responds with status 403 if a request arrives at a loopback address, and its Host header
// names a public host and this listener's port. Origins that match the "allowed" regexp are exempt.
// Proxy headers are no exemption, because a web page can set them.
func RejectDNSRebinding(allowed *regexp.Regexp, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The listen address is irrelevant, because a wildcard listener accepts loopback connections too.
		local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
		if !ok || !local.IP.IsLoopback() {
			next.ServeHTTP(w, r)
			return
		}

		// A local reverse proxy that forwards the Host header is not affected by the check below,
		// because its clients use a different port.
		host, port, err := net.SplitHostPort(r.Host)
		if err != nil {
			host, port = r.Host, "80"
		}
		ownPort := port == strconv.Itoa(local.Port)
		// With TLS, the browser verifies the host name against the certificate.
		exposed := ownPort && r.TLS == nil && isPublicName(host)
		if exposed && !allowed.MatchString("http://"+r.Host) && !inHostsFile(r.Context(), host) {
			http.Error(w, fmt.Sprintf("host %s is not allowed on a loopback connection (DNS rebinding protection); "+
				"use localhost, or, if a local proxy or sidecar forwards this host, add %s to server.cors_origin",
				host, regexp.QuoteMeta("http://"+r.Host)), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// inHostsFile reports whether this machine resolves host without DNS, so that a third party cannot change its
// address. Many distributions map the machine's full name to a loopback address in that way.
func inHostsFile(ctx context.Context, host string) bool {
	withoutDNS := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.ErrUnsupported
	}}
	_, err := withoutDNS.LookupHost(ctx, host)
	return err == nil
}

// isPublicName reports whether a third party could control the DNS record of host. It returns false
// for IP addresses, names without a dot, this machine's host name, and names in a domain reserved
// for local use, such as host.docker.internal or the name of a Kubernetes Service.
func isPublicName(host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	dot := strings.LastIndexByte(host, '.')
	if dot < 0 || net.ParseIP(host) != nil ||
		slices.Contains([]string{"localhost", "local", "internal", "svc"}, host[dot+1:]) {
		return false
	}
	machine, err := os.Hostname()
	return err != nil || !strings.EqualFold(host, machine)
}

// IsDirectLoopback reports whether a request is addressed to a loopback host and did not pass
// through a reverse proxy. A proxy on the same machine makes remote clients look local, so a request
// with one of the headers that proxies add does not count.
func IsDirectLoopback(r *http.Request) bool {
	proxied := slices.ContainsFunc([]string{
		"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port", "X-Forwarded-Proto", "X-Real-Ip",
		"Via", "Cf-Connecting-Ip", "True-Client-Ip", "X-Envoy-Expected-Rq-Timeout-Ms",
	}, func(name string) bool { return r.Header[name] != nil })
	return IsLoopback(r.Host) && !proxied
}

// IsLoopback reports whether an address, with or without a port, is localhost or a loopback IP.
func IsLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil { // no port
		host = strings.Trim(address, "[]")
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
