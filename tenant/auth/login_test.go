package auth

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/issuertest"
)

func TestEachIssuerHasItsOwnRedirectURI(t *testing.T) {
	g := startGuard(t, t.TempDir(), issuertest.Start(t), issuertest.Start(t))
	w := httptest.NewRecorder()
	g.ServeLogin(w, httptest.NewRequest("GET", "/", nil))
	require.Regexp(t, `(?s)"redirect": ?"login".*"redirect": ?"login\?issuer=j"`, w.Body.String())
}

func TestHealthCheckReportsLoginOutages(t *testing.T) {
	i := issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		g := startGuard(t, t.TempDir(), i)
		checkAfter := func(ctx context.Context, logins int, code string) error {
			i.Intercept(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"error": %q}`, code) })
			for range logins {
				r := httptest.NewRequestWithContext(ctx, "POST", "/", nil)
				r.Header.Set(LoginHeader, "issuer=i&code=c&nonce=n&code_verifier=v&redirect_uri=r")
				g.ServeLogin(httptest.NewRecorder(), r)
			}
			return g.CheckLogins()
		}
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		require.NoError(t, checkAfter(canceled, 3, ""))
		require.NoError(t, checkAfter(t.Context(), 2, "invalid_client"))
		require.NoError(t, g.load(fileFor(i)+"# changed"))
		require.ErrorContains(t, checkAfter(t.Context(), 1, "invalid_client"), "client secret")
		require.NoError(t, checkAfter(t.Context(), 3, "invalid_grant"))
		require.ErrorContains(t, checkAfter(t.Context(), 3, ""), "no ID token")
		i.Intercept(nil)
		advance(time.Hour)
		require.NoError(t, g.CheckLogins())

		require.ErrorContains(t, checkAfter(t.Context(), 21, "invalid_grant"), "too many logins")
		advance(time.Minute)
		require.NoError(t, g.CheckLogins())

		require.NoError(t, g.load(strings.Replace(fileFor(i), "login: {", "login: {client_secret_file: gone, ", 1)))
		require.ErrorContains(t, g.CheckLogins(), "no such file")
	})
}

func TestHealthCheckReportsUnusableIDTokens(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	require.Equal(t, 200, g.write(i.Token(groups("own-b"))))
	checkAfter := func(c claims) error {
		i.Intercept(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"id_token": %q}`, i.Token(c)) })
		for range 3 {
			r := httptest.NewRequest("POST", "/", nil)
			r.Header.Set(LoginHeader, "issuer=i&code=c&nonce=n&code_verifier=v&redirect_uri=r")
			g.ServeLogin(httptest.NewRecorder(), r)
		}
		return g.CheckLogins()
	}
	require.ErrorContains(t, checkAfter(claims{"iss": "https://moved.example"}), "the claim iss")
	require.NoError(t, checkAfter(claims{"nonce": "other"}), "any user can send a wrong nonce")
}
