package delivery

import (
	"context"
	"net/http/httptrace"
	"sync/atomic"
)

// redirectWatch detects a redirect that drops a message. After status 301 to 303, the HTTP client sends a GET
// request without a body, and a login page responds with status 200. The last request of each integration
// otherwise has a body.
//
// The Telegram client ignores the context, but it rejects a response that does not contain the sent message.
type redirectWatch struct{ dropped atomic.Bool }

// watch returns a context whose requests are observed.
func (w *redirectWatch) watch(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { w.dropped.Store(true) },
		WroteHeaderField: func(name string, _ []string) {
			if name == "Content-Length" || name == "Transfer-Encoding" {
				w.dropped.Store(false)
			}
		},
	})
}
