package delivery

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFirewallClassifiesAddresses(t *testing.T) {
	for want, addresses := range map[[2]bool]string{
		{true, true}:  "8.8.8.8 ::ffff:8.8.8.8 2606:4700::1 64:ff9b::808:808",
		{false, true}: "127.0.0.1 ::1 10.0.0.1 172.16.0.1 192.168.0.1 100.64.0.1 fd12::1 ::ffff:10.0.0.1",
		{false, false}: `0.0.0.0 :: 169.254.169.254 ::ffff:169.254.169.254 fe80::1%eth0 fd00:ec2::254%1 224.0.0.1
			100.100.100.200 168.63.129.16 192.0.0.192 64:ff9b::a00:1 64:ff9b:1::1 2002:a00:1:: 2001::1 ::10.0.0.1
			fec0::1 255.255.255.255`,
	} {
		for address := range strings.FieldsSeq(addresses) {
			ip := netip.MustParseAddr(address)
			require.Equal(t, want, [2]bool{Firewall{}.allows(ip), Firewall{Private: true}.allows(ip)}, address)
		}
	}
}

var onlyTestServers = Firewall{Allowed: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}}

func requireBlocked(t *testing.T, result Result) {
	t.Helper()
	require.EqualError(t, result.Err, errBlocked.Error())
	require.False(t, result.Retry)
}

func TestFirewallCoversEveryIntegration(t *testing.T) {
	s := newServers(t, nil)
	for kind, settings := range integrations {
		t.Run(kind, func(t *testing.T) {
			s.take()
			m := s.message(t, kind, strings.TrimSuffix(settings, "$PROXY"))
			requireBlocked(t, send(t.Context(), m, Firewall{}, unlimited, s.resolver))
			require.Empty(t, s.take())

			allowed := s.message(t, kind, settings)
			requireDelivered(t, send(t.Context(), allowed, onlyTestServers, unlimited, s.resolver))
			m = newMessage(t, s.configuration(kind, settings), true)
			requireDelivered(t, send(t.Context(), m, Firewall{}, unlimited, s.resolver))
			require.NotContains(t, strings.Join(s.take(), ""), stubFunction)
		})
	}
}

func TestFirewallCoversIndirectRequests(t *testing.T) {
	s := newServers(t, http.RedirectHandler("http://127.0.0.2:1", http.StatusTemporaryRedirect).ServeHTTP)
	for _, settings := range []string{
		"url: $URL", "url: 'http://127.0.0.{{len .Alerts}}:1'", "url: 'http://:1'", "url: 'http://[::]:1'",
		"url: 'http://127.0.0.1:1', http_config: {oauth2: {client_id: a, token_url: 'http://127.0.0.2:1'}}",
		"url: 'http://127.0.0.1:1', http_config: {oauth2: {client_id: a, token_url: $URL}}",
	} {
		requireBlocked(t, send(t.Context(), s.message(t, "webhook", settings), onlyTestServers, unlimited, s.resolver))
	}

	m := s.message(t, "sns",
		"topic_arn: a, sigv4: {region: eu-west-1, access_key: $SECRET, secret_key: $SECRET, role_arn: a}")
	requireBlocked(t, send(t.Context(), m, Firewall{}, unlimited, s.resolver))
	t.Setenv("AWS_CA_BUNDLE", "/bundle")
	require.EqualError(t, s.send(t, m).Err, errCABundle.Error())
}

func TestRedirectThatDropsTheMessageIsReported(t *testing.T) {
	for status, drops := range map[int]bool{http.StatusFound: true, http.StatusTemporaryRedirect: false} {
		s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path != "/final":
				http.Redirect(w, r, "/final", status)
			case drops && strings.HasSuffix(r.Referer(), "/sendMessage"):
				io.WriteString(w, "<html>Log in</html>") // Telegram's success response repeats the message.
			default:
				accept(w, r)
			}
		})
		for kind, settings := range integrations {
			if kind == "email" {
				continue
			}
			t.Run(fmt.Sprint(kind, status), func(t *testing.T) {
				result := s.send(t, s.message(t, kind, settings))
				lost := drops || kind == "sns" // The AWS client does not resend a body.
				require.Equal(t, lost, result.Err != nil || strings.Contains(result.Warning, "redirect"), result)
			})
		}
	}
}

func TestRedirectOfAnyRequestIsReported(t *testing.T) {
	for kind, c := range map[string]struct {
		settings string
		methods  []string
	}{
		"opsgenie": {"update_alerts: true", []string{"POST", "PUT", "PUT"}},
		"jira":     {"reopen_transition: open", []string{"POST", "PUT", "GET", "POST"}},
	} {
		for redirected, method := range append(c.methods, "GET") { // The last run has no redirect.
			var requests atomic.Int64
			s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/final" && requests.Add(1) == int64(redirected+1) && method != "GET" {
					http.Redirect(w, r, "/final", http.StatusFound)
					return
				}
				io.WriteString(w, `{"total": 1, "transitions": [{"id": "1", "name": "open"}],
					"issues": [{"key": "K", "fields": {"status": {"statusCategory": {"key": "done"}}}}]}`)
			})
			result := s.send(t, s.message(t, kind, integrations[kind]+", "+c.settings))
			require.NoError(t, result.Err)
			require.EqualValues(t, len(c.methods), requests.Load())
			require.Equal(t, method != "GET", strings.Contains(result.Warning, "redirect"), "%s %d", kind, redirected)
		}
	}
}

func TestResponsesAreBounded(t *testing.T) {
	chunk := []byte(strings.Repeat("\xff", 64<<10))
	flood := func(w io.Writer) {
		for i, err := 0, error(nil); i < 1024 && err == nil; i++ {
			_, err = w.Write(chunk)
		}
	}
	s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/long":
			w.WriteHeader(http.StatusInternalServerError)
			flood(w)
		case "/gzip":
			w.Header().Set("Content-Encoding", "gzip")
			w.WriteHeader(http.StatusInternalServerError)
			compressed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed)
			flood(compressed)
			compressed.Close()
		case "/chain":
			w.Header().Set("Padding", strings.Repeat("a", 70<<10))
			fallthrough
		default:
			http.Redirect(w, r, r.URL.Path, http.StatusTemporaryRedirect)
		}
	})
	for settings, requests := range map[string]int{
		"url: $URL/long": 1, "url: $URL/gzip": 1, "url: $URL/chain": 1, "url: $URL/loop": 10,
		"url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL/gzip}}": 2,
		"url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL/loop}}": maxConnections,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		result := s.send(t, s.message(t, "webhook", settings))
		runtime.ReadMemStats(&after)
		requireRedacted(t, result)
		require.Len(t, s.take(), requests, settings)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(32<<20), settings)
	}
}

// A retry would repeat the message. Slack and Rocket.Chat return the whole message in their response.
func TestLongSuccessResponseCountsAsDelivered(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, 2*maxResponseBytes)) })
	for kind, warns := range map[string]bool{"webhook": false, "slack": true, "rocketchat": true} {
		result := s.send(t, s.message(t, kind, integrations[kind]))
		require.NoError(t, result.Err, kind)
		require.Equal(t, warns, result.Warning != "", kind)
	}
}

func TestCancellationEndsClientsThatIgnoreIt(t *testing.T) {
	s := newServers(t, nil)
	for _, c := range [][2]string{
		{"email", integrations["email"]},
		{"email", integrations["email"] + ", force_implicit_tls: true"},
		{"telegram", integrations["telegram"]},
		{"webhook", "url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL}}"},
	} {
		silent, closed := listen(t), make(chan struct{})
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			defer close(closed)
			conn, err := silent.Accept()
			cancel()
			if err == nil {
				io.Copy(io.Discard, conn)
				conn.Close()
			}
		}()
		address := silent.Addr().String()
		settings := strings.NewReplacer("$SMTP", address, "$URL", "http://"+address).Replace(c[1])
		result := Send(ctx, s.message(t, c[0], settings), onlyTestServers, unlimited)
		require.ErrorContains(t, result.Err, "canceled")
		require.True(t, result.Retry)
		<-closed
	}
}

func TestRelayKeepsTheSecurityOfSMTP(t *testing.T) {
	s := newServers(t, nil)
	try := func(old, replacement string) error {
		return s.send(t, s.message(t, "email", strings.Replace(integrations["email"], old, replacement, 1))).Err
	}
	require.NoError(t, try("$SMTP", "$SMTPS, force_implicit_tls: true"))
	require.Len(t, s.take(), 1)
	require.ErrorContains(t, try("$SMTP", "other.$SMTP"), "not other."+serverName)
	require.ErrorContains(t, try("$SMTP", "$SMTP, require_tls: false"), "unencrypted connection")
	require.ErrorContains(t, try("$SECRET", "'{{ literal'"), "wrong password <redacted>")
	require.Empty(t, s.take())

	flooding := listen(t)
	go func() {
		if conn, err := flooding.Accept(); err == nil {
			io.WriteString(conn, strings.Repeat("220-"+strings.Repeat("a", 999)+"\r\n", 4000))
			conn.Close()
		}
	}()
	require.EqualError(t, try("$SMTP", flooding.Addr().String()),
		"the responses of the SMTP server exceed the limit of 16384 bytes")
}
