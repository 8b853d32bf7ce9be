package delivery

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"
	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/offline"
)

func TestMain(m *testing.M) {
	os.Unsetenv("AWS_CA_BUNDLE")
	// Pushover and AWS STS have fixed host names. A client that ignores the resolver of a test cannot resolve
	// them, and a client that uses the proxy variables cannot reach the test servers.
	offline.Isolate()
	goleak.VerifyTestMain(m)
}

// integrations holds minimal settings for each kind. servers.configuration replaces the variables.
var integrations = map[string]string{
	"discord": "webhook_url: $URL/$SECRET",
	"email": "to: a@b, from: c@d, smarthost: $SMTP, auth_username: u, auth_password: $SECRET, " +
		"tls_config: {ca: $CA}",
	"incidentio": "url: $URL, alert_source_token: $SECRET",
	"jira": "api_url: $URL, project: p, issue_type: t, " +
		"http_config: {basic_auth: {username: abcde, password: $SECRET}}",
	"mattermost": "webhook_url: $URL/$SECRET",
	"msteams":    "webhook_url: $URL/$SECRET",
	"msteamsv2":  "webhook_url: '$URL/?sig=$SECRET'",
	"opsgenie":   "api_url: $URL, api_key: $SECRET",
	"pagerduty":  "url: $URL, routing_key: $SECRET",
	"pushover":   "user_key: $SECRET, token: $SECRET, $PROXY",
	"rocketchat": "api_url: $URL, token: $SECRET, token_id: $SECRET",
	"slack":      "api_url: $URL/$SECRET",
	"sns":        "api_url: $URL, topic_arn: a, sigv4: {region: r, access_key: $SECRET, secret_key: $SECRET}",
	"telegram":   "api_url: $URL, chat_id: 1, bot_token: $SECRET",
	"victorops":  "api_url: $URL, api_key: $SECRET, routing_key: routing",
	"webex":      "api_url: $URL, room_id: r, http_config: {authorization: {credentials: $SECRET}}",
	"webhook":    "url: $URL/$SECRET",
	"wechat":     "api_url: $URL, api_secret: $SECRET, corp_id: c",
}

const secret = "hunter2hunter2"

// serverName is the host name of the test servers. Its domain is reserved for loopback. The name "localhost"
// would not do, because the SMTP client sends passwords to it without TLS.
const serverName = "receiver.test.localhost"

// servers runs an HTTP server, an SMTP server, a proxy that leads to the HTTP handler, and a DNS server that
// resolves each name to 127.0.0.1.
type servers struct {
	variables *strings.Replacer
	resolver  *net.Resolver
	password  string

	mu     sync.Mutex
	bodies []string
}

// newServers starts the servers. With a handler, the SMTP server rejects every password.
func newServers(t *testing.T, handler http.HandlerFunc) *servers {
	s := &servers{resolver: loopbackResolver(t)}
	if handler == nil {
		handler, s.password = accept, secret
	}
	record := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.record(r.Body)
		handler(w, r)
	})
	authority := certtest.New(t)
	certificate, err := tls.LoadX509KeyPair(authority.Issue(t, serverName))
	require.NoError(t, err)
	plain, secure := httptest.NewServer(record), httptest.NewUnstartedServer(record)
	secure.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	secure.StartTLS()
	t.Cleanup(plain.Close)
	t.Cleanup(secure.Close)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		client, _, _ := http.NewResponseController(w).Hijack()
		defer client.Close()
		if server, err := net.Dial("tcp", secure.Listener.Addr().String()); err == nil {
			defer server.Close()
			io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
			go io.Copy(client, server)
			io.Copy(server, client)
		}
	}))
	t.Cleanup(proxy.Close)

	mail := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return mailSession{s}, nil }))
	mail.TLSConfig = &tls.Config{Certificates: secure.TLS.Certificates}
	mail.AllowInsecureAuth = true
	starttls, implicit := listen(t), listen(t)
	go mail.Serve(starttls)
	go mail.Serve(tls.NewListener(implicit, mail.TLSConfig))

	named := strings.NewReplacer("127.0.0.1", serverName).Replace
	ca, err := os.ReadFile(authority.File)
	require.NoError(t, err)
	s.variables = strings.NewReplacer("$URL", named(plain.URL), "$SECRET", secret, "$CA", strconv.Quote(string(ca)),
		"$SMTPS", named(implicit.Addr().String()), "$SMTP", named(starttls.Addr().String()),
		"$PROXY", "http_config: {proxy_url: "+proxy.URL+", tls_config: {insecure_skip_verify: true}}")
	return s
}

func listen(t *testing.T) net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	return listener
}

func loopbackResolver(t *testing.T) *net.Resolver {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	go func() {
		for buffer := make([]byte, 1500); ; {
			var m dnsmessage.Message
			n, client, err := conn.ReadFrom(buffer)
			if err != nil || m.Unpack(buffer[:n]) != nil {
				return
			}
			m.Response, m.Authoritative = true, true
			if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
				m.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
					Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
				}}
			}
			response, _ := m.Pack()
			conn.WriteTo(response, client)
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", conn.LocalAddr().String())
	}}
}

// accept sends a response that every integration takes as a success.
func accept(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("X-Amz-Date") != "" {
		io.WriteString(w, "<PublishResponse><PublishResult></PublishResult></PublishResponse>")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	io.WriteString(w, `{"ok": true, "success": true, "access_token": "a", "result": {"chat": {}},
		"ts": "1.2", "channel": "C"}`)
}

func (s *servers) record(r io.Reader) error {
	body, err := io.ReadAll(r)
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.bodies = append(s.bodies, string(body))
	}
	return err
}

// take returns the requests and emails since the last call.
func (s *servers) take() (bodies []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	bodies, s.bodies = s.bodies, nil
	return bodies
}

type mailSession struct{ *servers }

func (mailSession) Reset()                               {}
func (mailSession) Logout() error                        { return nil }
func (mailSession) Mail(string, *smtp.MailOptions) error { return nil }
func (mailSession) Rcpt(string, *smtp.RcptOptions) error { return nil }
func (mailSession) AuthMechanisms() []string             { return []string{sasl.Plain} }
func (s mailSession) Data(r io.Reader) error             { return s.record(r) }

func (s mailSession) Auth(string) (sasl.Server, error) {
	return sasl.NewPlainServer(func(_, _, password string) error {
		if password != s.password {
			return errors.New("wrong password " + password)
		}
		return nil
	}), nil
}

func (s *servers) configuration(kind, settings string) string {
	return s.variables.Replace(
		"receivers: [{name: r, " + kind + "_configs: [{" + settings + "}]}]\nroute:\n  receiver: r\n")
}

// message returns a notification with two alerts. Settings with a proxy become the operator's configuration.
func (s *servers) message(t *testing.T, kind, settings string) Message {
	t.Helper()
	return newMessage(t, s.configuration(kind, settings), strings.Contains(settings, "$PROXY"))
}

func (s *servers) send(t *testing.T, m Message) Result {
	result := send(t.Context(), m, Firewall{Private: true}, unlimited, s.resolver)
	result.Work = 0 // The time varies.
	return result
}

func requireDelivered(t *testing.T, result Result) {
	t.Helper()
	require.Positive(t, result.Work)
	require.Equal(t, Result{Work: result.Work}, result)
}

func unlimited(int64) error { return nil }

func newMessage(t *testing.T, text string, operator bool) Message {
	t.Helper()
	c, err := amconfig.Parse(amconfig.Definition{Text: text}, unlimited)
	if operator {
		path := filepath.Join(t.TempDir(), "alertmanager.yml")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		c, err = amconfig.LoadFile(path)
	}
	require.NoError(t, err)
	return Message{
		Tenant: "team-a", Config: c, Integration: c.Integrations["r"][0], Route: c.Root, GroupKey: "key",
		GroupLabels: model.LabelSet{"alertname": "Down"}, Reason: notify.ReasonFirstNotification,
		Alerts: newAlerts(2), ExternalURL: &url.URL{Scheme: "https", Host: "duramen"},
	}
}

func newAlerts(n int) (alerts alert.AlertSlice) {
	for i := range n {
		alerts = append(alerts, &alert.Alert{Alert: model.Alert{
			Labels: model.LabelSet{
				"alertname": "Down", "job": "node", "severity": "critical",
				"instance": model.LabelValue(fmt.Sprintf("host-%d:9100", i)),
			},
			Annotations: model.LabelSet{"summary": `The host is <b>"down"</b> & {{ 1 }} *müde*`},
			StartsAt:    time.Unix(1e9, 0), GeneratorURL: "https://duramen/graph?g0.expr=up",
		}})
	}
	return alerts
}
