package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/tenantdrill"
)

// TestFaultDrillTenants loses each zone in turn, so that each slice and the group of the alerts change their owner.
func TestFaultDrillTenants(t *testing.T) {
	issuer := issuertest.Start(t)
	for lost, name := range []string{"zone a", "zone b", "zone c", "no zone"} {
		t.Run(name+" is lost", func(t *testing.T) {
			simulate(t, func(w *world) {
				w.token = tenantdrill.OperatorToken
				d := tenantdrill.New(w.t, w.newDir(), issuer)
				cl := w.newCluster(append(d.Flags(), "-memberlist.encryption-keys="+strings.Repeat("A", 32))...)
				cl.alerting.receiver = d.Receive
				cl.start(cl.addPerZone()...)
				cl.awaitComplete()
				cl.sendTo(nil, nil)
				d.Do = func(method, path string, body []byte, headers ...string) ([]byte, error) {
					up := processes(cl.members, "distributor")
					return up[int(time.Now().Unix()/30)%len(up)].call(method, path, body, headers...)
				}
				d.Run(func() {
					if lost < len(cl.members) {
						cl.members[lost].kill()
					}
				})
			})
		})
	}
}

func TestMovedSeriesCountOnce(t *testing.T) {
	simulate(t, func(w *world) {
		cl := w.newCluster()
		cl.start(append(cl.addPerZone(), cl.addPerZone()...)...)
		cl.awaitComplete()
		cl.sendTo(nil, nil)
		p := cl.members[0].running()

		const series = 300
		var text []byte
		for i := range series {
			text = fmt.Appendf(text, "m%d 1\n", i)
		}
		for _, size := range []int{3, 6, 3} {
			overrides := fmt.Appendf(nil, "overrides: {billed: {ingestion_tenant_shard_size: %d}}", size)
			require.NoError(w.t, fsutil.WriteFile(cl.overrides, overrides))
			time.Sleep(30 * time.Second)
			_, err := p.call(http.MethodPost, "/api/v1/import/prometheus", text, "X-Scope-OrgID", "billed")
			require.NoError(w.t, err)
			time.Sleep(time.Second)

			body, err := p.get("/api/v1/tenants?tenant=billed")
			require.NoError(w.t, err)
			var list admin.TenantList
			require.NoError(w.t, json.Unmarshal(body, &list))
			require.EqualValues(w.t, series, list.Total.Series, "shard size %d", size)
			require.EqualValues(w.t, series, list.Total.ActiveSeries, "shard size %d", size)
		}

		body, err := p.call(http.MethodGet, "/api/v1/user_stats", nil, "X-Scope-OrgID", "billed")
		require.NoError(w.t, err)
		var heads struct{ NumSeries int }
		require.NoError(w.t, json.Unmarshal(body, &heads))
		require.Greater(w.t, heads.NumSeries, series, "no series has moved")
	})
}
