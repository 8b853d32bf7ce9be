package auth

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRolloutTokenGrantsOnlyOperate(t *testing.T) {
	first, second := []byte("0123456789abcdef"), []byte("fedcba9876543210")
	for _, file := range []string{"", "credentials.yaml"} {
		g := NewGuard(Config{CredentialsFile: file}, Options{
			ClusterKeys: [][]byte{first, second, first},
		}, slog.New(slog.DiscardHandler), nil)
		send := func(needs Permission, token string) (int, string) {
			r, w := httptest.NewRequest(http.MethodPost, "/", nil), httptest.NewRecorder()
			r.Header.Set(RolloutHeader, token)
			g.Enforce(Policy{Needs: needs})(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.WriteString(w, FromContext(r.Context()).Name)
			})).ServeHTTP(w, r)
			return w.Code, w.Body.String()
		}

		for i, key := range [][]byte{first, second} {
			status, name := send(Operate, RolloutToken(key))
			require.Equal(t, http.StatusOK, status)
			require.Equal(t, RolloutName(i), name)
		}
		for _, needs := range []Permission{Read, Write, Rules, Admin} {
			status, _ := send(needs, RolloutToken(first))
			require.Equal(t, http.StatusForbidden, status, needs)
		}
		for _, token := range []string{RolloutToken([]byte("another key")), RolloutToken(nil), string(first)} {
			status, _ := send(Monitor, token)
			require.Equal(t, http.StatusUnauthorized, status)
		}
	}
}
