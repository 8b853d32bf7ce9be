// Package querytest provides the fakes that the tests of the querier packages share: ingesters,
// a block store and manifest sources. It also has helpers that generate samples and send API
// requests. It must not import a querier package, because their internal tests import it.
package querytest

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/duramendb/duramen/tenant"
)

// TenantID is the only tenant that the fakes accept.
const TenantID = "t1"

// Now returns the fixed current time of the tests.
func Now() time.Time { return time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC) }

// ErrBroken is the error that the failing fakes return.
var ErrBroken = errors.New("broken")

// Do sends a request for TenantID to /prometheus/api/v1/<target>.
func Do(t testing.TB, h http.Handler, method, target string, form url.Values) *httptest.ResponseRecorder {
	t.Helper()
	target = "/prometheus/api/v1/" + target
	var r *http.Request
	if method == http.MethodPost {
		r = httptest.NewRequestWithContext(t.Context(), method, target, strings.NewReader(form.Encode()))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	} else {
		if form != nil {
			target += "?" + form.Encode()
		}
		r = httptest.NewRequestWithContext(t.Context(), method, target, nil)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r.WithContext(tenant.WithID(r.Context(), TenantID)))
	return w
}

// Form builds request parameters from "name=value" strings.
func Form(params ...string) url.Values {
	v := url.Values{}
	for _, p := range params {
		name, val, _ := strings.Cut(p, "=")
		v.Add(name, val)
	}
	return v
}

// Ago formats the time that lies ago before Now as Unix seconds.
func Ago(ago time.Duration) string { return fmt.Sprint(Now().Add(-ago).Unix()) }
