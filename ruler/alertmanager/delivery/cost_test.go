package delivery

import (
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/cputime"
)

func TestDecodedResponsesAreCharged(t *testing.T) {
	list := "[" + strings.Repeat("0,", 100_000) + "0]"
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
	for mechanisms, want := range map[int]string{10_000: "auth mechanism", 40_000: "exceed the limit"} {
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
