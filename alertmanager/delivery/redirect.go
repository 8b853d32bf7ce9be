package delivery

import (
	"context"
	"net/http/httptrace"
	"sync/atomic"
)

// redirectWatch detects a redirect that drops a message. After status 301 to 303, the HTTP client sends a GET
// request without content headers, and a login page responds with status 200. The integrations send no such
// request after one with content: WeChat's GET request comes first, and Jira's has a Content-Type.
//
// The Telegram client ignores the context, but it rejects a response that does not contain the sent message.
type redirectWatch struct{ dropped atomic.Bool }

// watch returns a context whose requests are observed.
func (w *redirectWatch) watch(ctx context.Context) context.Context {
	var current, previous atomic.Bool // true if the request has content headers
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		WroteHeaderField: func(name string, _ []string) {
			if name == "Content-Length" || name == "Content-Type" || name == "Transfer-Encoding" {
				current.Store(true)
			}
		},
		WroteHeaders: func() {
			if content := current.Swap(false); previous.Swap(content) && !content {
				w.dropped.Store(true)
			}
		},
	})
}
