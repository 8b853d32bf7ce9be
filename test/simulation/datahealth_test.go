package simulation

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/test/tenantdrill"
)

// TestFaultDrillTenants loses each zone in turn, so that each slice and the group of the alerts change their owner.
func TestFaultDrillTenants(t *testing.T) {
	for lost, name := range []string{"zone a", "zone b", "zone c", "no zone"} {
		t.Run(name+" is lost", func(t *testing.T) {
			simulate(t, func(w *world) {
				w.token = tenantdrill.OperatorToken
				d := tenantdrill.New(w.t, w.newDir())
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
		time.Sleep(time.Minute)
		p := cl.members[0].running()

		const series = 300
		var first uint64
		for _, size := range []string{"3", "6", "3"} {
			cl.setLimits("ingestion_tenant_shard_size: " + size)
			time.Sleep(time.Minute)
			var batch []prompb.TimeSeries
			for i := range series {
				batch = append(batch, sample("billed", model.Now(), 1, "i", strconv.Itoa(i)))
			}
			require.NoError(w.t, p.push(batch...))
			time.Sleep(time.Second)

			body, err := p.get("/api/v1/tenants?tenant=" + tenantID)
			require.NoError(w.t, err)
			var list admin.TenantList
			require.NoError(w.t, json.Unmarshal(body, &list))
			if first == 0 { // The count includes the series of the earlier traffic, which are not written again.
				first = list.Total.Series
			}
			for _, n := range []uint64{list.Total.Series, list.Total.ActiveSeries} {
				require.True(w.t, series <= n && n <= first, "%d series at shard size %s, %d at first", n, size, first)
			}
		}
	})
}
