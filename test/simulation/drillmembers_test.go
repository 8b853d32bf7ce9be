package simulation

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/certtest"
)

// memberDrill is a deployment that notifies its operator without an external Prometheus.
type memberDrill struct {
	*cluster

	// victim is the single node, or the only compactor of the cluster. That member has no ruler.
	victim    *member
	authority *certtest.Authority
	cert, key string // of the victim
}

func startMemberDrill(w *world, single bool, flags ...string) *memberDrill {
	config := filepath.Join(w.newDir(), "alertmanager.yaml")
	require.NoError(w.t, os.WriteFile(config, []byte(strings.SplitN(notificationConfig, "\n", 2)[1]), 0o600))
	d := &memberDrill{authority: certtest.New(w.t), cluster: w.newCluster("-ruler.alertmanager-config-file="+config,
		"-memberlist.encryption-keys="+strings.Repeat("A", 32))}
	d.flags = append(d.flags, flags...)
	d.sparse.Store(true)
	if single {
		d.victim = d.add("a")
		d.victim.standalone = true
	} else {
		for _, zone := range zones {
			d.addMember(zone, zone, "distributor,ingester,querier,store-gateway,ruler")
		}
		d.victim = d.addStateless("compactor")
	}
	d.cert, d.key = d.authority.IssueUntil(w.t, "client", time.Now().Add(24*time.Hour))
	d.victim.extraFlags = []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=unused", "-bucket.s3.bucket-name=unused",
		"-bucket.filesystem.directory=", "-bucket.s3.tls-cert-file=" + d.cert, "-bucket.s3.tls-key-file=" + d.key,
	}
	d.start(d.members...)
	time.Sleep(2 * time.Minute)
	return d
}

// notified returns the sorted names of all alerts that have reached the operator.
func (d *memberDrill) notified() (names []string) {
	d.world.mu.Lock()
	defer d.world.mu.Unlock()
	for _, line := range d.story {
		if _, name, ok := strings.Cut(line, " notifies about "); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (d *memberDrill) active() []model.Alert {
	body, err := d.members[0].running().call(http.MethodGet, "/alertmanager/api/v2/alerts", nil,
		tenant.HeaderName, tenant.System)
	require.NoError(d.t, err)
	var alerts []model.Alert
	require.NoError(d.t, json.Unmarshal(body, &alerts))
	return alerts
}

// within15Minutes waits for a condition, and returns the time that this took.
func (d *memberDrill) within15Minutes(condition func() bool) time.Duration {
	d.t.Helper()
	began := time.Now()
	for ; !condition(); time.Sleep(15 * time.Second) {
		if time.Since(began) >= 15*time.Minute {
			d.t.Fatalf("notified: %v; active: %v\n%s", d.notified(), d.active(), d.members[0].running().logged())
		}
	}
	return time.Since(began)
}

func (d *memberDrill) installCertificate(remaining time.Duration) (repair func()) {
	cert, key := d.authority.IssueUntil(d.t, "client", time.Now().Add(remaining))
	certtest.Replace(d.t, cert, d.cert)
	certtest.Replace(d.t, key, d.key)
	return func() { d.installCertificate(24 * time.Hour) }
}

func (d *memberDrill) restartVictim(flags ...string) {
	d.victim.stop()
	d.victim.extraFlags = append(d.victim.extraFlags, flags...)
	d.start(d.victim)
}

func (d *memberDrill) writeOldData() {
	d.setLimits("out_of_order_time_window: 7d")
	time.Sleep(time.Minute)
	for hour := range time.Duration(3) {
		require.NoError(d.t, d.members[0].running().push(sample("old", model.Now().Add((hour-72)*time.Hour), 1)))
		require.NoError(d.t, d.flush())
	}
}

// TestFaultDrillMembers checks that each fault of a process causes one alert, which resolves after the fix from
// its runbook.
func TestFaultDrillMembers(t *testing.T) {
	for _, f := range []struct {
		alert       string
		clusterOnly bool
		inject      func(d *memberDrill) (repair func())
	}{
		{"DuramenMemoryNearLimit", false, func(d *memberDrill) func() {
			d.restartVictim("-memory.limit-bytes=2GiB")
			d.victim.liveBytes.Store(2 << 30 * 94 / 100)
			return func() { d.restartVictim("-memory.limit-bytes=4GiB") }
		}},
		{"DuramenCertificateExpiring", false, func(d *memberDrill) func() {
			return d.installCertificate(14 * time.Minute)
		}},
		{"DuramenCertificateInvalid", false, func(d *memberDrill) func() {
			defer d.restartVictim()
			return d.installCertificate(-time.Minute)
		}},
		{"DuramenBucketSlow", false, func(d *memberDrill) func() {
			// Until then, rules reach back to before the first start. They would read the bucket, and be late too.
			time.Sleep(15 * time.Minute)
			d.bucketDelay.Store(int64(8 * time.Second))
			return func() { d.bucketDelay.Store(0) }
		}},
		{"DuramenCompactionDisabled", false, func(d *memberDrill) func() {
			d.restartVictim("-compactor.interval=0s")
			d.writeOldData()
			return func() { d.restartVictim("-compactor.interval=5m") }
		}},
		{"DuramenCompactionFailing", false, func(d *memberDrill) func() {
			scratch := filepath.Join(d.victim.dir, "compactor")
			require.NoError(d.t, os.WriteFile(scratch, nil, 0o600))
			d.writeOldData()
			return func() { require.NoError(d.t, os.Remove(scratch)) }
		}},
		{"DuramenCrashingRepeatedly", false, func(d *memberDrill) func() {
			for range 3 {
				time.Sleep(time.Minute)
				d.victim.kill()
				d.start(d.victim)
			}
			return func() { d.restartVictim() }
		}},
		{"DuramenRoleMissing", true, func(d *memberDrill) func() {
			d.victim.stop()
			return func() { d.start(d.victim) }
		}},
		{"DuramenFilesDiffer", true, func(d *memberDrill) func() {
			path := filepath.Join(d.newDir(), "overrides.yaml")
			require.NoError(d.t, os.WriteFile(path, []byte("overrides: {other: {ingestion_rate: 1}}"), 0o600))
			d.restartVictim("-limits.overrides-file=" + path)
			return func() { certtest.Replace(d.t, d.overrides, path) }
		}},
		{"DuramenHealthCheckFailing", true, func(d *memberDrill) func() {
			m := d.members[2]
			m.stop()
			m.stuck.Store(true)
			d.launch(m)
			return func() { m.stuck.Store(false) }
		}},
		{"DuramenZoneDown", true, func(d *memberDrill) func() {
			d.members[2].kill()
			return func() { d.start(d.members[2]) }
		}},
	} {
		for name, single := range map[string]bool{"single node": true, "cluster": false} {
			if single && f.clusterOnly {
				continue
			}
			t.Run(f.alert+"/"+name, func(t *testing.T) {
				simulate(t, func(w *world) {
					d := startMemberDrill(w, single)
					repair := f.inject(d)
					detected := d.within15Minutes(func() bool { return slices.Contains(d.notified(), f.alert) })
					page, err := d.members[0].running().clusterPage()
					require.NoError(w.t, err)
					require.Contains(w.t, strings.Join(page.Reasons, "\n"), f.alert)
					repair()
					cleared := d.within15Minutes(func() bool { return len(d.active()) == 0 })
					require.Equal(w.t, []string{f.alert}, d.notified())
					w.t.Logf("notified after %s, cleared after %s", detected, cleared)
				})
			})
		}
	}
}

// The test runs once per survivor, because only one of them evaluated the alerts before.
func TestFaultDrillWithoutQuorumAndBucket(t *testing.T) {
	for survivor := range zones {
		simulate(t, func(w *world) {
			d := startMemberDrill(w, false)
			d.setBucketDown(true)
			d.members[(survivor+1)%3].kill()
			d.members[(survivor+2)%3].kill()
			time.Sleep(15 * time.Minute)
			require.Subset(w.t, d.notified(),
				[]string{"DuramenZoneDown", "DuramenWritesFailing", "DuramenBucketUnavailable"})
		})
	}
}

// Rules that wait for the bucket must not delay the alert about it.
func TestFaultDrillHangingBucket(t *testing.T) {
	for _, single := range []bool{true, false} {
		simulate(t, func(w *world) {
			d := startMemberDrill(w, single)
			d.bucketDelay.Store(int64(time.Hour))
			defer d.bucketDelay.Store(0)
			d.within15Minutes(func() bool { return slices.Contains(d.notified(), "DuramenBucketUnavailable") })
		})
	}
}

func TestRoutineOperationsNotifyNobody(t *testing.T) {
	simulate(t, func(w *world) {
		d := startMemberDrill(w, false)
		d.writeOldData()
		for _, m := range slices.Repeat(d.members, 3) {
			d.await(d.checkSpareZone)
			m.stop()
			time.Sleep(50 * time.Second)
			d.start(m)
		}
		added := d.addPerZone()
		d.start(added...)
		time.Sleep(2 * time.Minute)
		d.drain(added...)
		time.Sleep(15 * time.Minute)
		require.Empty(w.t, d.notified())
	})
}
