package oidc

import (
	"crypto"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/issuertest"
)

func TestAudienceSelectsAmongIssuersWithOneURL(t *testing.T) {
	i, dir := issuertest.Start(t), t.TempDir()
	faketime.Test(t, func(t *testing.T) {
		m := NewManager(Options{ConfigDir: dir, Now: time.Now}, slog.New(slog.DiscardHandler), nil)
		v := m.Configure([]Config{
			{Name: "eu", URL: i.URL, Audiences: []string{"eu"}, JWKSFile: "eu"},
			{Name: "us", URL: i.URL, Audiences: []string{"us"}, JWKSFile: "us"},
		})
		require.ErrorContains(t, m.CheckFiles(t.Context()), "no such file")
		keys := map[string]issuertest.Key{"eu": issuertest.NewKey(t), "us": issuertest.NewKey(t)}
		for name, key := range keys {
			require.NoError(t, fsutil.WriteJSON(filepath.Join(dir, name), map[string][]any{"keys": {
				map[string]string{"kty": "unknown"},
				jose.JSONWebKey{KeyID: key.ID, Key: key.Private.(crypto.Signer).Public()},
			}}))
		}
		require.NoError(t, m.CheckFiles(t.Context()))
		go m.Run(t.Context())

		token, err := v.Verify(&http.Request{}, i.Sign(keys["us"], Claims{"aud": "us"}))
		require.NoError(t, err)
		require.Equal(t, "us", token.Issuer)
		_, err = v.Verify(&http.Request{}, i.Sign(keys["us"], Claims{"aud": "eu"}))
		require.Error(t, err)
	})
}

func TestFloodDelaysAnotherAddressByOneCheck(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		th := newThrottle()
		var rejected atomic.Int64
		var flood sync.WaitGroup
		defer flood.Wait()
		for n := range 1000 {
			address := fmt.Sprintf("[2001:db8::%d]:%[1]d", n)
			th.allowLogin(address)
			flood.Go(func() {
				if !th.check(&http.Request{RemoteAddr: address}, func() { time.Sleep(time.Millisecond) }) {
					rejected.Add(1)
				}
			})
		}
		synctest.Wait()
		require.EqualValues(t, 1000-256, rejected.Load())

		other := "192.0.2.0:1"
		for n := 1; n < 10 && th.lane(other) == th.lane("[2001:db8::]:1"); n++ {
			other = fmt.Sprintf("192.0.2.%d:1", n)
		}
		began := time.Now()
		require.True(t, th.check(&http.Request{RemoteAddr: other}, func() {}))
		require.LessOrEqual(t, time.Since(began), time.Millisecond)
		require.True(t, th.allowLogin(other))
	})
}
