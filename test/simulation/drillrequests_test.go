package simulation

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/issuertest"
)

// requestFault is a fault that shows only while clients send requests.
type requestFault struct {
	name  string
	flags []string
	// inject causes the fault as its last step.
	inject func(d *requestDrill) (repair func())

	alert  string
	tenant string // receives a copy of the alert, unless it is empty
	logged string // the diagnosis in the log
	// consequences are the further alerts that the fault may raise.
	consequences []string
}

var requestFaults = []requestFault{
	{
		name: "disk fills repeatedly", inject: (*requestDrill).fillDiskRepeatedly,
		alert: "DuramenHealthCheckFlapping", logged: `check="disk space"`,
		consequences: []string{"DuramenDataHealthNotRecorded"},
	},
	{
		name: "intermittent bucket errors", inject: (*requestDrill).failSomeBucketRequests,
		alert: "DuramenBucketRequestsFailing", logged: faultbucket.ErrInjected.Error(),
	},
	{
		name: "lost cache directory", inject: (*requestDrill).removeCacheDirectories,
		flags: []string{"-chunkstore.disk-cache.max-bytes=16MiB"},
		alert: "DuramenDiskCacheFailing", logged: "disk cache disabled",
	},
	{
		name: "unreachable trace collector", inject: (*requestDrill).traceToClosedPort,
		alert: "DuramenTracesNotExported", logged: "span export failed",
	},
	{
		// A cluster has nine blocks. Their reads must fit into the timeout of the rule, which is a minute.
		name: "rule skips evaluations", inject: func(d *requestDrill) func() { return d.addSlowRule(6 * time.Second) },
		flags: []string{"-chunkstore.disk-cache.max-bytes=0"},
		alert: "DuramenTenantRulesLate", tenant: tenantID, logged: "rule group evaluations skipped",
	},
	{
		name: "rule times out", inject: func(d *requestDrill) func() { return d.addSlowRule(90 * time.Second) },
		flags: []string{"-chunkstore.disk-cache.max-bytes=0"},
		alert: "DuramenTenantRulesLate", tenant: tenantID,
		consequences: []string{"DuramenRulesNotEvaluated", "DuramenTenantRulesFailing"},
	},
	{
		name: "tenant limit", inject: (*requestDrill).exceedTenantLimit,
		alert: "DuramenTenantWritesFailing", tenant: "new",
		consequences: []string{"DuramenTenantLimitNear", "DuramenWritesFailing"},
	},
	{
		name: "rejected client secret", inject: (*requestDrill).rejectClientSecret,
		alert: "DuramenHealthCheckFailing", logged: "check=logins",
	},
	{
		name: "unreachable issuer", inject: (*requestDrill).stopIssuer,
		alert: "DuramenIssuerKeysUnavailable", logged: "fetch of issuer keys failed",
	},
}

// TestFaultDrillRequests checks that each fault is notified within 15 minutes, and that all alerts resolve after the
// repair.
func TestFaultDrillRequests(t *testing.T) {
	for _, f := range requestFaults {
		for name, single := range map[string]bool{"single node": true, "cluster": false} {
			t.Run(f.name+"/"+name, func(t *testing.T) {
				issuer := issuertest.Start(t)
				simulate(t, func(w *world) { startRequestDrill(w, single, issuer, f.flags).run(f) })
			})
		}
	}
}

// requestDrill is a memberDrill with single sign-on and a client.
type requestDrill struct {
	*memberDrill

	issuer *issuertest.Issuer
	// client sends the requests of one step. The members with an ingester take turns as its target.
	client func(p *process)

	receivedMu sync.Mutex
	received   map[[2]string]bool // by recipient and alert name
}

func startRequestDrill(w *world, single bool, issuer *issuertest.Issuer, flags []string) *requestDrill {
	w.token = "drill"
	credentials := filepath.Join(w.newDir(), "credentials.yaml")
	require.NoError(w.t, os.WriteFile(credentials, fmt.Appendf(nil, `issuers: [%s]
credentials:
- {name: drill, tenants: ['*'], may: [write, read, rules, operate], secrets: [{token_sha256: %s}]}
- {name: user, tenants: [%s], may: [write, read], identities: [{issuer: i, claims: {sub: ada}}]}`,
		issuer.Entry("i"), auth.HashToken(w.token), tenantID), 0o600))

	flags = append([]string{"-auth.credentials-file=" + credentials}, flags...)
	d := &requestDrill{
		memberDrill: startMemberDrill(w, single, flags...),
		issuer:      issuer, client: func(*process) {}, received: map[[2]string]bool{},
	}
	d.alerting.receiver = d.record
	return d
}

func (d *requestDrill) record(m delivery.Message) delivery.Result {
	for _, a := range m.Alerts {
		d.note("%s receives %s %s", m.Tenant, a.Status(), a.Labels)
		d.receivedMu.Lock()
		d.received[[2]string{m.Tenant, a.Name()}] = true
		d.receivedMu.Unlock()
	}
	return delivery.Result{}
}

func (d *requestDrill) notifications() [][2]string {
	d.receivedMu.Lock()
	defer d.receivedMu.Unlock()
	return slices.Collect(maps.Keys(d.received))
}

func (d *requestDrill) run(f requestFault) {
	want := [][2]string{{tenant.System, f.alert}}
	if f.tenant != "" {
		want = append(want, [2]string{f.tenant, f.alert})
		_, err := d.members[0].running().call(http.MethodPost, "/api/v1/alerts", []byte(notificationConfig),
			tenant.HeaderName, f.tenant)
		require.NoError(d.t, err)
	}

	repair := f.inject(d)
	detected := d.stepUntil(15*time.Minute, func() bool {
		return !slices.ContainsFunc(want, func(n [2]string) bool { return !slices.Contains(d.notifications(), n) })
	})
	hasDiagnosis := func(p *process) bool { return strings.Contains(p.logged(), f.logged) }
	require.True(d.t, slices.ContainsFunc(processes(d.members, ""), hasDiagnosis), "no log has %q", f.logged)

	repair()
	// The limit includes keep_firing_for.
	cleared := d.stepUntil(25*time.Minute, func() bool { return len(d.active()) == 0 })
	d.t.Logf("notified after %s, cleared after %s", detected, cleared)
	isConsequence := func(n [2]string) bool { return slices.Contains(f.consequences, n[1]) }
	require.ElementsMatch(d.t, want, slices.DeleteFunc(d.notifications(), isConsequence))
}

// stepUntil runs the client until a condition holds, and returns the time that this took.
func (d *requestDrill) stepUntil(limit time.Duration, condition func() bool) time.Duration {
	d.t.Helper()
	began := time.Now()
	for step := 0; !condition(); step++ {
		if time.Since(began) >= limit {
			d.t.Fatalf("notified: %v; active: %v\n%s", d.notifications(), d.active(), d.members[0].running().logged())
		}
		targets := processes(d.members, "ingester")
		d.client(targets[step%len(targets)])
		time.Sleep(15 * time.Second)
	}
	return time.Since(began).Round(time.Second)
}

func (d *requestDrill) restartAll(flag string) {
	d.flags = append(d.flags, flag)
	for _, m := range d.members {
		m.stop()
		d.start(m)
	}
}

func (d *requestDrill) planBucketFaults(plan faultbucket.Plan) (repair func()) {
	d.bucketPlan.Store(&plan)
	return func() { d.bucketPlan.Store(nil) }
}

// fillDiskRepeatedly fills one disk for a minute in every three, which is too short for the other alerts.
func (d *requestDrill) fillDiskRepeatedly() func() {
	full, began := &d.members[0].diskFull, time.Now()
	d.client = func(p *process) {
		full.Store(time.Since(began)%(3*time.Minute) < time.Minute)
		_ = d.write(p) // A single node rejects some writes.
	}
	return func() { d.client = func(*process) { full.Store(false) } }
}

func (d *requestDrill) failSomeBucketRequests() func() {
	return d.planBucketFaults(faultbucket.Seeded(1, 0.25, faultbucket.Before))
}

// removeCacheDirectories stands for an unmounted volume. Queries must stay complete.
func (d *requestDrill) removeCacheDirectories() func() {
	d.writeOldData()
	d.client = func(p *process) {
		result, warnings, err := p.query("old", 96*time.Hour)
		require.NoError(d.t, err)
		require.Empty(d.t, warnings)
		require.Len(d.t, result, 1)
		require.Len(d.t, result[0].Values, 3)
	}
	for _, m := range d.members {
		require.NoError(d.t, os.RemoveAll(filepath.Join(m.dir, "chunkstore", "cache")))
	}
	return func() {
		for _, m := range d.members {
			require.NoError(d.t, os.MkdirAll(filepath.Join(m.dir, "chunkstore", "cache"), 0o755))
		}
	}
}

// traceToClosedPort uses the real network. The repair disables tracing, because fake time would not advance while a
// connection to a collector is open.
func (d *requestDrill) traceToClosedPort() func() {
	d.flags = append(d.flags, "-tracing.sample-ratio=1")
	d.restartAll("-tracing.otlp-endpoint=127.0.0.1:1")
	d.client = func(p *process) { require.NoError(d.t, d.write(p)) }
	return func() { d.restartAll("-tracing.otlp-endpoint=") }
}

// addSlowRule adds a rule with an interval of 5 seconds, whose reads are delayed. The repair replaces the rule.
func (d *requestDrill) addSlowRule(delay time.Duration) func() {
	d.writeOldData()
	d.sendTo(d.members, nil)
	d.planBucketFaults(func(op faultbucket.Op) faultbucket.Fault {
		if op.Method == "GetRange" && strings.HasPrefix(op.Key, tenantID+"/") && strings.Contains(op.Key, "/chunks/") {
			time.Sleep(delay)
		}
		return faultbucket.None
	})
	setRule := func(interval, expr string) {
		_, err := d.members[0].running().call(http.MethodPost, "/prometheus/config/v1/rules/drill",
			fmt.Appendf(nil, "name: g\ninterval: %s\nrules: [{record: r, expr: %q}]", interval, expr))
		require.NoError(d.t, err)
	}
	setRule("5s", "quantile_over_time(0.5, old[4d])")
	return func() { setRule("1m", "vector(1)") }
}

// exceedTenantLimit lets a second tenant write. The writes of the first tenant must continue.
func (d *requestDrill) exceedTenantLimit() func() {
	d.awaitWrite()
	d.restartAll("-ingester.max-tenants=1")
	d.awaitWrite()
	var lastErr error
	d.client = func(p *process) {
		require.NoError(d.t, d.write(p))
		_, lastErr = p.call(http.MethodPost, "/api/v1/import/prometheus", []byte("up 1\n"), tenant.HeaderName, "new")
	}
	return func() {
		require.ErrorContains(d.t, lastErr, "tenant limit reached")
		d.restartAll("-ingester.max-tenants=10")
		d.awaitWrite()
	}
}

func (d *requestDrill) rejectClientSecret() func() {
	logIn := func(p *process) error {
		_, err := p.call(http.MethodPost, "/api/v1/login", nil, auth.LoginHeader,
			"issuer=i&nonce=n&code_verifier=v&redirect_uri=r&code="+d.issuer.Token(issuertest.Claims{"nonce": "n"}))
		return err
	}
	d.client = func(p *process) { require.ErrorContains(d.t, logIn(p), "the issuer is unavailable") }
	d.issuer.RejectClient.Store(true)
	return func() {
		d.issuer.RejectClient.Store(false)
		d.client = func(p *process) { require.NoError(d.t, logIn(p)) }
	}
}

// stopIssuer stops the issuer just after a fetch, when the detection takes longest. JWTs must stay valid.
func (d *requestDrill) stopIssuer() func() {
	fetches := d.issuer.Fetches.Load()
	d.stepUntil(recoveryTimeout, func() bool { return d.issuer.Fetches.Load() >= fetches+int64(len(d.members)) })
	d.client = func(p *process) {
		_, err := p.call(http.MethodPost, "/api/v1/import/prometheus", []byte("up 1\n"),
			"Authorization", "Bearer "+d.issuer.Token(nil))
		require.NoError(d.t, err)
	}
	d.issuer.Intercept(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	return func() { d.issuer.Intercept(nil) }
}
