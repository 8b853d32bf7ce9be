package httpserver

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/grafana/regexp"
)

// RejectDNSRebinding answers 403 to what a web page asks that has let its own name point to this machine: to the browser we are
// that page's own server, and it may read everything. Its URL has the port of our listener, as the browser connects to it directly.
// A proxy on this machine that passes the Host of its clients on is reached at another port, and is served.
func (s *Server) RejectDNSRebinding(allowed *regexp.Regexp, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host, port, err := net.SplitHostPort(r.Host)
		if err != nil {
			host, port = r.Host, "80"
		}
		_, own, _ := net.SplitHostPort(s.Address())
		// With TLS the certificate vouches for the name.
		if port == own && r.TLS == nil && foreignName(host) && !allowed.MatchString("http://"+r.Host) {
			http.Error(w, fmt.Sprintf("this server is for its own machine, and anybody may have let the name %s point here: "+
				"use localhost, or allow http://%s by server.cors_origin", host, r.Host), http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// foreignName reports whether somebody out there may own the name of a host. Nobody owns addresses, names without a dot, and those
// of domains that are kept for local use, such as host.docker.internal, by which containers reach their machine.
func foreignName(host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	dot := strings.LastIndexByte(host, '.')
	if dot < 0 || net.ParseIP(host) != nil || slices.Contains([]string{"localhost", "local", "internal"}, host[dot+1:]) {
		return false
	}
	machine, err := os.Hostname()
	return err != nil || !strings.EqualFold(host, machine)
}

// IsLoopback reports whether an address, with or without a port, is localhost or a loopback IP.
func IsLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil { // no port
		host = strings.Trim(address, "[]")
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
