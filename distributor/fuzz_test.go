package distributor

import (
	"testing"

	"github.com/golang/snappy"
)

// FuzzHandler checks that no request body causes a 5xx response or leaks an in-flight reservation.
func FuzzHandler(f *testing.F) {
	w := scrape(3, 0)
	f.Add(snappy.Encode(nil, marshal1(f, w)), true)
	f.Add(marshal1(f, w), false)
	f.Add(marshal2(f, toFormat2(w)), false)
	f.Add([]byte("\x0a\x00\x0a\x02\x12\x00"), false)
	f.Fuzz(func(t *testing.T, body []byte, compressed bool) {
		l := permissiveLimits()
		l.MaxRequestBytes = 1 << 20
		d, _ := newTestDistributor(t, pusherFunc(acceptAll), l)
		if !compressed {
			body = snappy.Encode(nil, body)
		}
		for _, contentType := range []string{"", type2, ""} { // The third request uses the cache entries of the first.
			if code := postRaw(t, d, contentType, body).Code; code >= 500 {
				t.Errorf("status %d for format %q", code, contentType)
			}
		}
		if n := d.inflight.HeldBytes(); n != 0 {
			t.Errorf("%d bytes are still reserved", n)
		}
	})
}
