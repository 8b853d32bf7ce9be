package alertmanager

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/emersion/go-smtp"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// inbox holds the messages that a receiver has read.
type inbox struct {
	address string
	// stallNext makes a webhook withhold its next response until the sender disconnects.
	stallNext atomic.Bool

	mu       sync.Mutex
	messages []string
}

func startWebhook(t *testing.T) *inbox {
	in := &inbox{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		stall := in.stallNext.Swap(false)
		if err := in.add(r.Body); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		} else if stall {
			<-r.Context().Done()
		}
	}))
	t.Cleanup(server.Close)
	in.address = server.URL
	return in
}

func startSMTP(t *testing.T) *inbox {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	in := &inbox{address: listener.Addr().String()}
	server := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return mailSession{in}, nil }))
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	return in
}

type mailSession struct{ *inbox }

func (mailSession) Reset()                               {}
func (mailSession) Logout() error                        { return nil }
func (mailSession) Mail(string, *smtp.MailOptions) error { return nil }
func (mailSession) Rcpt(string, *smtp.RcptOptions) error { return nil }
func (s mailSession) Data(r io.Reader) error             { return s.add(r) }

func (in *inbox) add(r io.Reader) error {
	message, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = append(in.messages, string(message))
	return nil
}

// containing returns the messages that contain a text.
func (in *inbox) containing(text string) []string {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(in.messages), func(m string) bool { return !strings.Contains(m, text) })
}

// await waits for the nth message that contains a text, and returns that message.
func (in *inbox) await(t *testing.T, n int, text string) string {
	t.Helper()
	poll.Until(t, func() bool { return len(in.containing(text)) >= n }, timeout, pollInterval, text)
	return in.containing(text)[n-1]
}

// webhookConfig returns a configuration that sends each alert in its own message. It ends inside the receiver.
func webhookConfig(url, groupWait string) string {
	return fmt.Sprintf(`route: {receiver: team, group_by: ['...'], group_wait: %s, group_interval: 1s}
receivers:
- name: team
  webhook_configs: [{url: %q}]
`, groupWait, url)
}
