package delivery

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/cputime"
)

func TestDecodedResponsesAreCharged(t *testing.T) {
	list := "[" + strings.Repeat("0,", maxResponseBytes/2-1000) + "0]"
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"ok":true,"result":{"new_chat_members":`+list+"}}")
	})
	m := s.message(t, "telegram", "api_url: $URL, chat_id: 1, bot_token: $SECRET")
	var before, after runtime.MemStats
	var reserved int64
	runtime.ReadMemStats(&before)
	send(t.Context(), m, onlyTestServers, func(n int64) error {
		reserved = n
		return nil
	}, s.resolver)
	runtime.ReadMemStats(&after)
	// A growing list allocates five times its final size, of which two copies exist at a time.
	require.Greater(t, reserved, int64(after.TotalAlloc-before.TotalAlloc)/4)
}

func TestRedactionIsCharged(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, strings.Repeat("a", 2500), http.StatusInternalServerError)
	})
	values := strings.Repeat("'http://h"+strings.Repeat("/aaaaaaaa", 1750)+"',", 4)
	m := s.message(t, "webhook", fmt.Sprintf("url: $URL, http_config: {http_headers: {X: {values: [%s]}}}", values))
	before := cputime.Used()
	result := send(t.Context(), m, onlyTestServers, unlimited, s.resolver)
	require.Greater(t, result.Work, (cputime.Used()-before)/4)
}

func TestSMTPMechanismsAreBoundedAndCharged(t *testing.T) {
	s := newServers(t, nil)
	for mechanisms, want := range map[int]string{10_000: "auth mechanism", 17_000: "exceed the limit"} {
		t.Run(want, func(t *testing.T) {
			server := listen(t)
			go func() {
				if conn, err := server.Accept(); err == nil {
					defer conn.Close()
					io.WriteString(conn, "220 a\r\n250-a\r\n250 AUTH "+strings.Repeat(" ", mechanisms)+"a\r\n221 a\r\n")
					io.Copy(io.Discard, conn)
				}
			}()
			m := s.message(t, "email", fmt.Sprintf(
				"to: a@b, from: a@b, smarthost: %s, require_tls: false, auth_username: user", server.Addr()))
			result := send(t.Context(), m, onlyTestServers, unlimited, s.resolver)
			require.ErrorContains(t, result.Err, want)
			if mechanisms == 10_000 { // The client copies 1.25 GB.
				require.Greater(t, result.Work, time.Second)
			}
		})
	}
}

func TestTimeInLibrariesIsCharged(t *testing.T) {
	var host strings.Builder // Punycode takes quadratic time for distinct characters.
	for r := range rune(3000) {
		host.WriteRune(0x4E00 + r)
	}
	s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/redirect") {
			location := "http://" + host.String()
			if r.URL.Path == "/redirect/token" {
				location = strings.ToValidUTF8(location[:maxLocationBytes], "")
			}
			w.Header().Set("Location", location)
			w.WriteHeader(http.StatusFound)
		}
	})
	const oauth = "url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL/redirect/token}}"
	annotated := s.message(t, "webhook", "url: $URL")
	annotated.Alerts = newAlerts(2000)
	for i := range 5000 {
		annotated.Alerts[0].Annotations[model.LabelName(fmt.Sprint("a", i))] = ""
	}
	for name, m := range map[string]Message{
		"redirect":    s.message(t, "webhook", "url: $URL/redirect"),
		"OAuth2":      s.message(t, "webhook", oauth),
		"truncation":  s.message(t, "webex", integrations["webex"]+", message: "+strings.Repeat("\U0001F525", 7500)),
		"annotations": annotated,
	} {
		t.Run(name, func(t *testing.T) {
			before := cputime.Used()
			result := send(t.Context(), m, onlyTestServers, unlimited, s.resolver)
			require.Greater(t, result.Work, (cputime.Used()-before)/3)
		})
	}
}

func TestWaitingIsNotCharged(t *testing.T) {
	s := newServers(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	result := send(ctx, s.message(t, "webhook", "url: $URL"), onlyTestServers, unlimited, s.resolver)
	require.Less(t, result.Work, 1500*time.Millisecond)
}

func TestLongRedirectIsNotFollowed(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
		if length, err := strconv.Atoi(r.URL.Path[1:]); err == nil {
			w.Header().Set("Location", "/final?"+strings.Repeat("a", length))
			w.WriteHeader(http.StatusTemporaryRedirect)
			return
		}
		accept(w, r)
	})
	const oauth = "url: $URL/final, http_config: {oauth2: {client_id: a, token_url: $URL/%d}}"
	require.NoError(t, s.send(t, s.message(t, "webhook", "url: $URL/8000")).Err)
	require.NoError(t, s.send(t, s.message(t, "webhook", fmt.Sprintf(oauth, 2000))).Err)
	for _, settings := range []string{"url: $URL/33000", fmt.Sprintf(oauth, 9000)} {
		require.ErrorContains(t, s.send(t, s.message(t, "webhook", settings)).Err, "exceeds the limit", settings)
	}
}
