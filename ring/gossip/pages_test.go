package gossip

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// get calls a handler and returns the recorded response.
func get(t *testing.T, handler http.HandlerFunc, method, target string) *httptest.ResponseRecorder {
	t.Helper()
	w := httptest.NewRecorder()
	handler(w, httptest.NewRequestWithContext(t.Context(), method, target, nil))
	return w
}

func TestRingPage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "query")
		w.at("c-0").clock.Store(-int64(2 * time.Minute))
		w.at("b-0").clock.Store(int64(5 * time.Second))
		activateThreeZones(w)
		w.at("query").activate(func(_ *Config, s *Instance) { s.Zone, s.Roles = "", []ring.Role{ring.RoleQuerier} })
		w.advance(time.Minute)

		h := w.at("a-0")
		response := get(t, h.ServeRing, http.MethodGet, "/ring")
		require.Equal(t, "application/json", response.Header().Get("Content-Type"))
		var page RingPage
		require.NoError(t, json.Unmarshal(response.Body.Bytes(), &page))
		require.Equal(t, "a-0", page.Self)
		require.Equal(t, 3, page.ReplicationFactor)
		require.Len(t, page.Members, 4)
		require.Equal(t, 4+len(page.Record.Disks), strings.Count(response.Body.String(), `"zone":"`),
			"every member must have a zone field, even if it is empty")
		for _, m := range page.Members {
			require.True(t, m.Alive, m.ID)
			require.Less(t, m.HeartbeatAge, 15.)
			require.InDelta(t, m.Share, testutil.ToFloat64(w.at(m.ID).metrics.ownership), 0, m.ID)
			switch m.ID {
			case "c-0":
				require.InDelta(t, -120, m.ClockSkew, 3)
			default:
				require.Zero(t, m.ClockSkew, m.ID)
			}
			if m.Has(ring.RoleIngester) {
				require.InDelta(t, 1, m.Share, 1e-9)
				require.Equal(t, "zone-"+m.ID[:1], m.EffectiveZone)
			}
		}
		require.InDelta(t, 1, testutil.ToFloat64(h.metrics.members.WithLabelValues("querier", "ACTIVE")), 0)
		require.InDelta(t, 1, testutil.ToFloat64(h.metrics.skewed), 0)
		require.InDelta(t, 3, testutil.ToFloat64(w.at("c-0").metrics.skewed), 0,
			"c-0 must see all other clocks as skewed")

		response = get(t, h.ServeMemberlist, http.MethodGet, "/memberlist")
		var list MemberlistPage
		require.NoError(t, json.Unmarshal(response.Body.Bytes(), &list))
		require.Len(t, list.Members, 4)
		require.Empty(t, list.Missing)

		w.at("b-0").kill()
		w.eventually("it is missing", func() bool { return len(h.MemberlistPage().Missing) == 1 })
		w.eventually("it is dead", func() bool {
			return testutil.ToFloat64(h.metrics.members.WithLabelValues("ingester", stateDead)) == 1
		})
	})
}

func TestForget(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "query")
		activateThreeZones(w)
		q := w.at("query").activate(func(_ *Config, s *Instance) { s.Roles = []ring.Role{ring.RoleQuerier} })
		q.Update(func(m *ring.Member) { m.LeasedUntil = 1234 })
		w.advance(time.Minute)
		h := w.at("b-0")
		require.Equal(t, errkind.NotFound, errkind.Of(h.Forget("unknown")))
		require.Equal(t, errkind.Unprocessable, errkind.Of(h.Forget("query")), "the member is alive")

		for _, name := range []string{"query", "a-0", "c-0"} {
			w.at(name).kill()
		}
		w.advance(time.Minute)
		for _, m := range h.RingPage().Members {
			require.Equal(t, m.ID == "a-0" || m.ID == "c-0", len(m.NotForgotten) > 0, m.ID)
		}
		require.NoError(t, h.Forget("query"))
		require.Error(t, h.Forget("a-0"))
		require.Len(t, h.Ring().Ingesters(), 3, "only the record can remove a disk")

		w.advance(2 * saveInterval)
		h.kill()
		h.activate()
		w.at("c-0").activate()
		w.eventually("the removal spreads", func() bool { return w.state("query", ring.Left) })
		m, _ := w.at("c-0").Ring().Get("query")
		require.EqualValues(t, 1234, m.LeasedUntil)
	})
}
