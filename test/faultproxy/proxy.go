// Package faultproxy provides loopback proxies that inject network and server faults, for use in
// tests only.
//
// Start starts an HTTP proxy in front of an S3 server, such as the one from package s3test. The
// proxy records all requests and injects the faults that the test selects with Proxy.FailNext or
// Proxy.SetPlan. StartCable starts a TCP proxy that can pause traffic or reset connections. The
// package does not check how a client reacts to a fault.
package faultproxy

import (
	"context"
	"crypto/tls"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"sync"
	"testing"

	"github.com/duramendb/duramen/test/faultrule"
)

// Proxy is an HTTP proxy in front of an S3 server that records requests and injects faults into
// them. It is safe for concurrent use.
type Proxy struct {
	address string
	forward *httputil.ReverseProxy
	rules   *faultrule.Set

	serving sync.WaitGroup // running handlers, including handlers that hijacked their connection

	mu       sync.Mutex
	next     int // sequence number of the next request
	requests []Request
	active   map[Operation]int
	peak     map[Operation]int
	script   map[Operation][]Fault
	plan     Plan

	scriptRules map[Operation]*faultrule.Rule
	planRule    *faultrule.Rule
}

// Plan selects the fault to inject into a request. It is called with the proxy's lock held, so it
// must not call methods of the proxy.
type Plan func(Request) Fault

// Start starts a proxy in front of target, the host:port address of a plain HTTP server. If config
// is not nil, the proxy serves TLS. The proxy stops when the test ends. The test then fails if a
// call of FailNext or SetPlan has injected no fault.
func Start(t testing.TB, target string, config *tls.Config) *Proxy {
	t.Helper()
	transport := &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64}
	p := &Proxy{
		rules: faultrule.NewSet(t),
		forward: &httputil.ReverseProxy{
			Transport: transport,
			Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(&url.URL{Scheme: "http", Host: target})
				r.Out.Host = r.In.Host // The host is part of the S3 signature.
			},
			// If the backend is unreachable, close the connection instead of returning 502, so that
			// the client sees an unreachable server.
			ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
		},
		active: map[Operation]int{}, peak: map[Operation]int{}, script: map[Operation][]Fault{},
		scriptRules: map[Operation]*faultrule.Rule{},
	}

	s := httptest.NewUnstartedServer(p)
	s.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		if tcp, ok := c.(*net.TCPConn); ok {
			_ = tcp.SetReadBuffer(64 << 10) // A small buffer makes a slow handler slow down the client.
		}
		return ctx
	}
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	if config != nil {
		s.TLS = config
		s.StartTLS()
	} else {
		s.Start()
	}

	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
		p.serving.Wait()
		transport.CloseIdleConnections()
	})
	p.address = s.Listener.Addr().String()
	return p
}

// Address returns the host:port address on which the proxy listens.
func (p *Proxy) Address() string { return p.address }

// FailNext injects faults into the next requests for op, one fault per request. It replaces any
// faults that are still queued for op. A zero Fault forwards its request unchanged. After the queue
// is used up, the plan applies again.
func (p *Proxy) FailNext(op Operation, faults ...Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.script[op] = faults
	if slices.ContainsFunc(faults, func(f Fault) bool { return f.Serve != nil }) {
		p.scriptRules[op] = p.rules.Add()
	}
}

// SetPlan replaces the plan. A nil plan injects no faults. Requests in flight keep their faults.
func (p *Proxy) SetPlan(plan Plan) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan = plan
	if plan != nil {
		p.planRule = p.rules.Add()
	}
}

// AllowUnusedPlans lets the test pass even if a plan or a queue injects no fault. It is for random
// plans.
func (p *Proxy) AllowUnusedPlans() { p.rules.AllowUnused() }

// ClearFaults removes the plan and all queued faults, and discards the recorded requests. Requests
// in flight keep their faults.
func (p *Proxy) ClearFaults() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.plan, p.requests = nil, nil
	clear(p.script)
	clear(p.peak)
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p.serving.Add(1)
	defer p.serving.Done()
	op := operationOf(r)
	fault := p.record(r, op)
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.active[op]--
	}()

	if fault.Serve == nil {
		p.forward.ServeHTTP(w, r)
		return
	}
	fault.Serve(w, r, p.forward)
}

// record adds a request to the log and returns the fault to inject into it.
func (p *Proxy) record(r *http.Request, op Operation) (fault Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	req := Request{
		N:         p.next,
		Operation: op,
		Key:       keyOf(r),
		Range:     r.Header.Get("Range"),
		Header:    r.Header.Clone(),
	}
	p.next++
	p.active[op]++
	p.peak[op] = max(p.peak[op], p.active[op])

	rule := p.planRule
	if script := p.script[op]; len(script) > 0 {
		fault, p.script[op] = script[0], script[1:]
		rule = p.scriptRules[op]
	} else if p.plan != nil {
		fault = p.plan(req)
	}
	if fault.Serve != nil {
		rule.MarkUsed()
	}
	req.Fault = fault.Name
	p.requests = append(p.requests, req)
	return fault
}

// Request describes an HTTP request as the proxy received it, before any fault was injected.
type Request struct {
	// N is the sequence number of the request on its proxy, starting at 0.
	N         int
	Operation Operation
	// Key is the object key of a path-style request. It is empty for listings and batch deletes.
	Key string
	// Range is the value of the Range header, such as bytes=0-99.
	Range string
	// Header is the request header. Callers must not modify it.
	Header http.Header
	// Fault is the name of the injected fault, or empty if there was none.
	Fault string
}

// Requests returns the recorded requests in order of arrival.
func (p *Proxy) Requests() []Request {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]Request(nil), p.requests...)
}

// Count returns the number of recorded requests for op.
func (p *Proxy) Count(op Operation) (n int) {
	for _, r := range p.Requests() {
		if r.Operation == op {
			n++
		}
	}
	return n
}

// Total returns the number of recorded requests.
func (p *Proxy) Total() int { return len(p.Requests()) }

// Faults returns the number of injected faults by fault name.
func (p *Proxy) Faults() map[string]int {
	counts := map[string]int{}
	for _, r := range p.Requests() {
		counts[r.Fault]++
	}
	delete(counts, "")
	return counts
}

// Header returns the header of the last request for op, or nil if there was no such request.
func (p *Proxy) Header(op Operation) (last http.Header) {
	for _, r := range p.Requests() {
		if r.Operation == op {
			last = r.Header
		}
	}
	return last
}

// PeakInFlight returns the maximum number of concurrent requests for op since the last ClearFaults.
func (p *Proxy) PeakInFlight(op Operation) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.peak[op]
}

// Active returns the number of requests in flight.
func (p *Proxy) Active() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for a := range maps.Values(p.active) {
		n += a
	}
	return n
}
