package auth

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/poll"
)

// fileFor returns identityFile with a static token. The issuers have the names i, j and so on.
func fileFor(issuers ...*issuertest.Issuer) string {
	file := identityFile + entry("static", "[a]", "[write]") + "issuers:\n"
	for n, i := range issuers {
		file += "- " + i.Entry(string(rune('i'+n))) + "\n"
	}
	return file
}

// startGuard runs a Guard with its files in dir, and waits for the first fetch of each issuer.
func startGuard(t testing.TB, dir string, issuers ...*issuertest.Issuer) *testGuard {
	t.Helper()
	g := &testGuard{t: t}
	g.Guard = NewGuard(Config{CredentialsFile: filepath.Join(dir, "credentials.yaml")}, Options{
		Now: time.Now, CheckClock: func(time.Time) error { return g.clockErr },
		ReloadPeriod: 24 * time.Hour, KeysDir: filepath.Join(dir, "keys"),
	}, slog.New(slog.NewTextHandler(&g.logs, nil)), nil)
	require.NoError(t, g.load(fileFor(issuers...)))
	s := g.Service()
	require.NoError(t, s.Start(t.Context()))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	for n := range issuers {
		poll.Until(t, func() bool {
			return g.directory.Load().verifier.LoginOptions()[n].Endpoint != "" || g.CheckKeys() != nil
		}, time.Minute, time.Millisecond)
	}
	return g
}

// write returns the status of a write with a token.
func (g *testGuard) write(token string) int {
	return g.serve(Policy{Needs: Write}, bearer("POST", "/", token)).Code
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestJWTVerification(t *testing.T) {
	i, other := issuertest.Start(t), issuertest.Start(t)
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	i.Publish(i.Key, issuertest.Key{ID: "rsa", Private: private})
	public := x509.MarshalPKCS1PublicKey(&private.PublicKey)

	faketime.Test(t, func(t *testing.T) {
		g, now := startGuard(t, t.TempDir(), i, other), time.Now().Unix()
		old := claims{"groups": "own-b", "iat": now - 601}
		signed := func(id string, method jwt.SigningMethod, key any) string {
			return i.Sign(issuertest.Key{ID: id, Method: method, Private: key}, old)
		}
		with := func(name string, value any) string { return i.Token(claims{"groups": "own-b", name: value}) }
		for status, tokens := range map[int]map[string]string{
			200: {
				"RS256":         signed("rsa", jwt.SigningMethodRS256, private),
				"PS256":         signed("rsa", jwt.SigningMethodPS256, private),
				"no key ID":     signed("", i.Key.Method, i.Key.Private),
				"audiences":     with("aud", []string{"x", issuertest.Audience}),
				"exp in leeway": with("exp", now-59),
				"nbf in leeway": with("nbf", now+59),
				"large":         with("x", strings.Repeat("[", 11_000)),
			},
			401: {
				"none":                  signed("rsa", jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType),
				"HS256":                 signed("rsa", jwt.SigningMethodHS256, public),
				"RS512":                 signed("rsa", jwt.SigningMethodRS512, private),
				"key of another issuer": i.Sign(other.Key, old),
				"wrong signature":       signed(i.Key.ID, i.Key.Method, other.Key.Private),
				"other audience":        with("aud", "x"),
				"no audience":           with("aud", nil),
				"other issuer":          with("iss", i.URL+"/"),
				"no issuer":             with("iss", nil),
				"expired":               with("exp", now-60),
				"no exp":                with("exp", nil),
				"exp is 0":              with("exp", 0),
				"exp is text":           with("exp", "never"),
				"future":                with("nbf", now+1800),
				"too large":             with("x", strings.Repeat("a", 13_000)),
				"custom claim AUD":      i.Token(claims{"groups": "own-b", "aud": nil, "AUD": issuertest.Audience}),
			},
			403: {"claims of another issuer": other.Token(groups("own-b"))},
			503: {"clock is behind": with("nbf", now+120)},
		} {
			for name, token := range tokens {
				if got := g.write(token); got != status {
					t.Errorf("%s: status %d, want %d", name, got, status)
				}
			}
		}
	})
}

func TestIDTokenHeaderIsFallback(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	for access, want := range map[string]string{
		"": "b", "opaque": "b", i.Token(claims{"aud": "api"}): "b", "static": "a", i.Token(workload("agent", "c")): "c",
	} {
		r := bearer("POST", "/", access)
		r.Header.Set("X-ID-Token", i.Token(groups("own-b")))
		require.Equal(t, want, g.serve(Policy{Needs: Write}, r).Body.String())
	}
}

func TestCachedJWTFollowsCredentialsAndKeys(t *testing.T) {
	i := issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		g, token := startGuard(t, t.TempDir(), i), i.Token(groups("own-b"))
		require.Equal(t, 200, g.write(token))
		require.NoError(t, g.load(strings.Replace(fileFor(i), "groups: own-b", "groups: x", 1)))
		require.Equal(t, 403, g.write(token))
		require.NoError(t, g.load(fileFor(i)))
		require.Equal(t, 200, g.write(token))
		require.EqualValues(t, 1, i.Fetches.Load())

		i.Publish(issuertest.NewKey(t))
		advance(5 * time.Minute)
		require.Equal(t, 503, g.write(token), "the response of the issuer may be stale")
		advance(6 * time.Minute)
		require.Equal(t, 401, g.write(token))
		require.Equal(t, 401, g.write(token), "the token is older than the keys")
	})
}

func TestExpiredJWTIsAttributedOnlyIfSigned(t *testing.T) {
	i := issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		g := startGuard(t, t.TempDir(), i)
		var got []RejectedWrite
		g.opts.OnRejectedWrite = func(w RejectedWrite) { got = append(got, w) }
		forger := issuertest.NewKey(t)
		forger.ID = i.Key.ID
		cached, forged := i.Token(workload("agent", "shop")), i.Sign(forger, workload("agent", "shop"))
		unused := i.Token(groups("read-a", "own-b"))
		require.Equal(t, 200, g.write(cached))

		advance(61 * time.Minute)
		require.Equal(t, 401, g.serve(Policy{Needs: Read}, bearer("GET", "/", unused)).Code)
		require.Zero(t, testutil.ToFloat64(g.rejected.WithLabelValues(reasonExpiredToken)), "a session raises no alert")
		for _, token := range []string{cached, unused, forged} {
			require.Equal(t, 401, g.write(token))
		}
		g.clockErr = errors.New("clock skew detected")
		require.Equal(t, 503, g.write(cached))
		require.Equal(t, []RejectedWrite{
			{Credential: "agents", Tenant: "shop", Reason: "expired_token"},
			{Credential: "own-b", Tenant: "b", Reason: "expired_token"},
			{Reason: "invalid_jwt"},
		}, got)
	})
}

func TestExpiredJWTOfReaderOrOfYesterdayIsNotAttributed(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	var got []RejectedWrite
	g.opts.OnRejectedWrite = func(w RejectedWrite) { got = append(got, w) }
	g.write(i.Token(claims{"groups": "read-a", "exp": time.Now().Add(-time.Hour).Unix()}))
	g.write(i.Token(claims{"groups": "own-b", "exp": time.Now().Add(-25 * time.Hour).Unix()}))
	require.Equal(t, []RejectedWrite{{Reason: "expired_jwt"}, {Reason: "expired_token"}}, got)
}

func TestLatePublicationOfKeyCausesNoLoss(t *testing.T) {
	i := issuertest.Start(t)
	withoutIAT := claims{"groups": "own-b", "iat": nil}
	for _, c := range []struct {
		id     string
		claims claims
	}{{i.Key.ID, groups("own-b")}, {i.Key.ID, withoutIAT}, {"new", groups("own-b")}, {"newer", withoutIAT}} {
		faketime.Test(t, func(t *testing.T) {
			g, next := startGuard(t, t.TempDir(), i), issuertest.NewKey(t)
			next.ID = c.id
			token := i.Sign(next, c.claims)
			for range 9 {
				require.Equal(t, 503, g.write(token), c)
				advance(time.Minute)
			}
			i.Publish(next)
			require.Equal(t, 200, g.write(token), c)
		})
	}
}

func TestWriteWithUnknownKeyIsReported(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	var got []RejectedWrite
	g.opts.OnRejectedWrite = func(w RejectedWrite) { got = append(got, w) }
	require.Equal(t, 503, g.write(i.Sign(issuertest.NewKey(t), claims{"groups": "own-b", "iat": nil})))
	require.Equal(t, []RejectedWrite{{Reason: "unchecked_jwt"}}, got)
}

func TestUnknownKeyIDsCauseOneFetchAndNoLoss(t *testing.T) {
	i := issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		g, next := startGuard(t, t.TempDir(), i), issuertest.NewKey(t)
		_, rest, _ := strings.Cut(i.Token(groups("own-b")), ".")
		for n := range 10_000 {
			header := new(jwt.Token).EncodeSegment(fmt.Appendf(nil, `{"alg":"ES256","kid":"%d"}`, n))
			require.NotEqual(t, 200, g.write(header+"."+rest))
			time.Sleep(2999 * time.Microsecond)
		}
		require.EqualValues(t, 2, i.Fetches.Load(), "one at the start, and one for the unknown keys")

		i.Publish(i.Key, next)
		token := i.Sign(next, groups("own-b"))
		require.Equal(t, 503, g.write(token), "Prometheus must retry")
		advance(time.Second)
		require.Equal(t, 200, g.write(token))
	})
}

func TestFloodOfForgedJWTsAdmitsValidClients(t *testing.T) {
	i := issuertest.Start(t)
	g, forger := startGuard(t, t.TempDir(), i), issuertest.NewKey(t)
	forger.ID = i.Key.ID
	var (
		flood sync.WaitGroup
		sent  atomic.Int64
		done  atomic.Bool
	)
	defer flood.Wait()
	defer done.Store(true)
	for range 100 {
		forged := i.Sign(forger, groups("own-b"))
		flood.Go(func() {
			for ; !done.Load(); sent.Add(1) {
				g.write(forged)
			}
		})
	}
	poll.Until(t, func() bool { return sent.Load() > 400 }, time.Minute, time.Millisecond)

	// All requests have the same address, as behind a proxy.
	for range 5 {
		require.Equal(t, 200, g.write(i.Token(groups("own-b"))))
		require.Equal(t, 200, g.write("static"))
	}
	require.Equal(t, 5, g.directory.Load().cache.Len())
}

func TestKeysSurviveOutageAndRestart(t *testing.T) {
	i, elsewhere := issuertest.Start(t), issuertest.Start(t)
	body := func(text string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) }
	}
	for cause, fault := range map[string]http.HandlerFunc{
		"status 404":         http.NotFound,
		"status 302":         http.RedirectHandler(elsewhere.URL, http.StatusFound).ServeHTTP,
		"at most 1 MiB":      body(strings.Repeat(" ", 1<<20) + "{}"),
		"has the issuer":     body(`{"issuer": "https://other"}`),
		"does not use https": body(fmt.Sprintf(`{"issuer": %q, "jwks_uri": "http://127.0.0.1:1"}`, i.URL)),
		"no public signing key": body(fmt.Sprintf(
			`{"issuer": %q, "jwks_uri": %[1]q, "keys": [{"kty": "oct", "k": "YQ"}]}`, i.URL)),
	} {
		dir := t.TempDir()
		faketime.Test(t, func(t *testing.T) { startGuard(t, dir, i) })
		i.Intercept(fault)
		faketime.Test(t, func(t *testing.T) {
			restarted, empty, token := startGuard(t, dir, i), startGuard(t, t.TempDir(), i), i.Token(groups("own-b"))
			advance(time.Second)
			require.Equal(t, 200, restarted.write(token))
			require.Equal(t, 503, restarted.write(i.Sign(elsewhere.Key, nil)))
			require.Equal(t, 503, empty.write(token))
			require.ErrorContains(t, restarted.CheckKeys(), cause)
			require.ErrorContains(t, empty.CheckKeys(), "has no keys")

			i.Intercept(nil)
			advance(30 * time.Second)
			require.NoError(t, empty.CheckKeys())
			require.Equal(t, 200, empty.write(token))

			require.NoError(t, restarted.load(testFile))
			advance(time.Second)
			saved, err := os.ReadDir(filepath.Join(dir, "keys"))
			require.NoError(t, err)
			require.Empty(t, saved)
		})
	}
}

func TestLogsHaveSubjectAndNoJWT(t *testing.T) {
	i := issuertest.Start(t)
	g, token := startGuard(t, t.TempDir(), i), i.Token(groups("read-a", "own-b"))
	g.serve(Policy{Needs: Rules}, bearer("POST", "/?token="+token, token, "b"))
	require.Regexp(t, `change authorized.* issuer=i subject=ada .* credential=own-b`, g.logs.String())
	require.NotContains(t, g.logs.String(), "rejected", "the second credential has admitted the request")

	g.serve(Policy{Needs: Admin}, bearer("POST", "/"+token, token))
	g.serve(Policy{Needs: Read}, basic("a", token, token))
	require.Regexp(t, `rejected.* subject=ada reason=permission`, g.logs.String())
	require.NotContains(t, g.logs.String(), "eyJ")
}

func TestLoginChecksIDTokenAndRate(t *testing.T) {
	i, other := issuertest.Start(t), issuertest.Start(t)
	faketime.Test(t, func(t *testing.T) {
		g, valid := startGuard(t, t.TempDir(), i, other), claims{"groups": "own-b", "nonce": "n"}
		login := func(code, nonce string) *httptest.ResponseRecorder {
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
			r.Header.Set(LoginHeader, url.Values{
				"issuer": {"i"}, "code": {code}, "nonce": {nonce}, "code_verifier": {"v"}, "redirect_uri": {"r"},
			}.Encode())
			g.ServeLogin(w, r)
			return w
		}
		token := i.Token(valid)
		require.Contains(t, login(token, "n").Body.String(), token)
		require.Equal(t, 401, login(token, "m").Code)
		require.Equal(t, 400, login(i.Token(groups("own-b")), "").Code)
		require.Equal(t, 401, login(other.Token(valid), "n").Code)
		require.Equal(t, 403, login(i.Token(claims{"nonce": "n"}), "n").Code)

		i.Intercept(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		for range 16 {
			w := login(token, "n")
			require.Equal(t, 503, w.Code)
			require.NotContains(t, w.Body.String(), "127.0.0.1")
		}
		require.Equal(t, 429, login(token, "n").Code)
		require.NotContains(t, g.logs.String(), "eyJ")
	})
}

// FuzzJWT checks that no header and payload are accepted with the signature of another token.
func FuzzJWT(f *testing.F) {
	i := issuertest.Start(f)
	g, signature := startGuard(f, f.TempDir(), i), strings.Split(i.Token(nil), ".")[2]
	f.Add(`{"alg":"ES256","kid":"KID"}`, `{"iss":"URL","aud":["duramen"],"exp":1e99,"groups":"own-b"}`)
	f.Add(`{"alg":"RS256","kid":1}`, `{"iss":"URL","aud":"duramen","exp":1}`)
	f.Add(`{"alg":"ES256"}`, `null`)
	expand := strings.NewReplacer("KID", i.Key.ID, "URL", i.URL)
	encode := func(text string) string { return new(jwt.Token).EncodeSegment([]byte(expand.Replace(text))) + "." }
	f.Fuzz(func(t *testing.T, header, payload string) {
		require.Contains(t, []int{401, 503}, g.write(encode(header)+encode(payload)+signature))
	})
}

// BenchmarkAuthorizeJWT measures the complete access check of a push with a JWT of 1 kB.
func BenchmarkAuthorizeJWT(b *testing.B) {
	i := issuertest.Start(b)
	g, p := startGuard(b, b.TempDir(), i), Policy{Needs: Write}
	r := bearer("POST", "/", i.Token(claims{"groups": "own-b", "padding": strings.Repeat("a", 520)}))
	for _, cached := range []bool{true, false} {
		b.Run(fmt.Sprint("cached=", cached), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if !cached {
					g.directory.Load().cache.Purge()
				}
				c, err := g.authenticate(r, p)
				if err == nil {
					_, err = g.authorize(r, c, p)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
