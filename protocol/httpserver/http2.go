package httpserver

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

// HTTP/2 is needed for OTLP over gRPC. Its limits are tight, because a client without a token can
// open streams, expand a few bytes to a full set of headers on each, and never read the responses.
// With these limits, a connection can hold about inflight.HTTP2Bytes in that way.
const (
	maxStreams           = 16
	maxStreamHeaderBytes = 8 << 10
	// streamWindowBytes is the part of the request bodies that a connection may send before handlers read it.
	streamWindowBytes = 128 << 10
	// openStreamsCharge counts against maxUnfinishedBytes while a connection has open streams and no
	// authorized request. It allows 128 such connections.
	openStreamsCharge = maxUnfinishedBytes / 128
	// openStreamsGrace delays that charge for a connection that has had an authorized request. Each
	// request has an open stream shortly before and after its handler runs, and the requests of many
	// connections can start or end at the same time.
	openStreamsGrace = time.Second
)

// limitHTTP2 applies the limits above. It implements http.Server.BaseContext, because that is the
// only hook that runs after net/http and the exporter toolkit have configured the server, and before
// the first connection.
func (s *Server) limitHTTP2(net.Listener) context.Context {
	// The HTTP/2 implementation takes its limits from the server that is passed to it. This server
	// differs from s.server in MaxHeaderBytes, which must stay large for queries over HTTP/1.1.
	limits := &http.Server{ //nolint:gosec // This server does not listen, so it needs no header timeout.
		MaxHeaderBytes: maxStreamHeaderBytes,
		ErrorLog:       s.server.ErrorLog,
		ConnState:      trackStreams,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          maxStreams,
			MaxReadFrameSize:              16 << 10,
			MaxReceiveBufferPerConnection: streamWindowBytes,
			MaxReceiveBufferPerStream:     streamWindowBytes,
			WriteByteTimeout:              readHeaderTimeout,
		},
	}
	for protocol, serve := range s.server.TLSNextProto {
		s.server.TLSNextProto[protocol] = func(_ *http.Server, c *tls.Conn, h http.Handler) { serve(limits, c, h) }
	}

	// Browsers and Prometheus offer both protocols, and get HTTP/1.1. gRPC clients offer only HTTP/2.
	if s.server.TLSConfig != nil {
		s.server.TLSConfig.NextProtos = []string{"http/1.1", "h2"}
	}
	return context.Background()
}

// trackStreams implements http.Server.ConnState for HTTP/2. A connection is active while it has open streams.
func trackStreams(conn net.Conn, state http.ConnState) {
	if c, ok := withoutTLS(conn).(*connection); ok {
		c.hasStreams.Store(state == http.StateActive)
		c.restartIdle(0)
	}
}
