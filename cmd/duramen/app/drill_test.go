package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/s3test"
)

const (
	// drillLimit is the time within which a fault must be detected, and within which it must clear
	// after the repair.
	drillLimit = 10 * time.Minute
	// drillStep is the time between writes and between observations.
	drillStep = 15 * time.Second

	// writesRejected keeps firing for keepFiring after the repair.
	writesRejected = "DuramenTenantWritesRejected"
	keepFiring     = 15 * time.Minute

	drillToken     = "drill"
	validOverrides = "overrides: {}"
	validRules     = "groups: [{name: g, rules: [{record: r, expr: vector(1)}]}]"
)

var validCredentials = "credentials: [{name: drill, tenants: ['*'], may: [write, read, rules, operate], " +
	"secrets: [{token_sha256: " + auth.HashToken(drillToken).String() + "}]}]"

// fault is one case of the fault drill, with the symptoms that it must cause.
type fault struct {
	name string
	// inject causes the fault, and returns the function that removes the cause.
	inject func(d *drill) (repair func())
	// atStart injects the fault before the process starts.
	atStart bool

	check   string     // the health check that the log and the Cluster page must show
	logged  string     // the cause, as the log reports it
	alerts  []string   // all alerts that fire
	healthz int        // the status of /healthz
	level   ring.Level // of the Cluster page
}

// TestFaultDrill injects faults into a single node with default intervals, in fake time. Each fault must
// show in the log, on the pages and as a notification, and must clear without a restart.
// TestFaultDrillLostZone in test/simulation covers the fault that needs a cluster.
func TestFaultDrill(t *testing.T) {
	overrides := func(text string) func(*drill) func() {
		return func(d *drill) func() {
			d.replaceFile("overrides.yaml", text)
			return func() { d.replaceFile("overrides.yaml", validOverrides) }
		}
	}
	fullDisk := fault{
		name: "full disk", inject: (*drill).fillDisk,
		check: "disk space", logged: "has 0 bytes free",
		alerts:  []string{"DuramenDiskNearlyFull", "DuramenWritesFailing"},
		healthz: http.StatusServiceUnavailable, level: ring.LevelBad,
	}
	wrongCredentials := fault{
		name: "wrong bucket credentials", inject: (*drill).invalidateCredentials,
		check: "bucket", logged: "access denied", alerts: []string{"DuramenBucketUnavailable"},
		healthz: http.StatusServiceUnavailable, level: ring.LevelWarn,
	}
	atStart := func(f fault) fault {
		f.name += " at startup"
		f.atStart = true
		return f
	}

	s3 := s3test.Start(t, s3test.Options{})
	for _, f := range []fault{
		fullDisk, atStart(fullDisk), wrongCredentials, atStart(wrongCredentials),
		{
			name: "unwritable bucket", inject: (*drill).makeBucketReadOnly,
			check: "bucket writes", logged: "write a test object", alerts: []string{"DuramenBucketNotWritable"},
			healthz: http.StatusServiceUnavailable, level: ring.LevelWarn,
		},
		{
			name: "no file descriptors", inject: (*drill).exhaustDescriptors,
			check: "file descriptors", logged: "too many open files",
			alerts:  []string{"DuramenFileDescriptorsLow", "DuramenWritesFailing"},
			healthz: http.StatusServiceUnavailable, level: ring.LevelBad,
		},
		{
			name:    "rate limit",
			inject:  overrides("overrides: {team-0: {ingestion_rate: 0.02, ingestion_burst_size: 1}}"),
			check:   "tenant limits",
			logged:  `msg="samples rejected by the rate limit"`,
			alerts:  []string{"DuramenTenantRateLimited", "DuramenTenantNearRateLimit", writesRejected},
			healthz: http.StatusOK,
			level:   ring.LevelWarn,
		},
		{
			name: "series limit", inject: overrides("overrides: {team-0: {max_global_series_per_user: 1}}"),
			check: "tenant limits", logged: `msg="samples discarded by the series limit"`,
			alerts:  []string{"DuramenTenantSeriesLimit", "DuramenTenantNearSeriesLimit", writesRejected},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "two writers", inject: (*drill).startTwoWriters,
			check: "series writers", logged: "shared_total", alerts: []string{"DuramenSeriesHaveSeveralWriters"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "merged streams", inject: (*drill).startMergedStreams,
			check: "merged streams", logged: "a_b_f", alerts: []string{"DuramenStreamsMerged"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "equal samples from two protocols", inject: (*drill).startEqualSamples,
			check: "unverified retries", logged: "unverified_retry", alerts: []string{"DuramenHealthCheckFailing"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "shards with one cluster label", inject: (*drill).startShards,
			check: "ha pairs", logged: "cluster=prod-eu replica=b", alerts: []string{"DuramenHAPairLosesSeries"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "unreachable Alertmanager", inject: (*drill).stopAlertmanager,
			check: "alertmanager", logged: "unreachable", alerts: []string{"DuramenAlertmanagerUnreachable"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "unwritable Alertmanager state", inject: (*drill).denyAlertmanagerState,
			check: "built-in alertmanager", logged: "tenant may miss notifications",
			alerts:  []string{"DuramenHealthCheckFailing"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "broken rule file",
			inject: func(d *drill) func() {
				d.replaceFile("rules.yaml", "groups: [")
				return func() { d.replaceFile("rules.yaml", validRules) }
			},
			check: "rules", logged: "rules.yaml", alerts: []string{"DuramenRuleFileNotLoaded"},
			healthz: http.StatusServiceUnavailable, level: ring.LevelWarn,
		},
		{
			name: "broken credentials file",
			inject: func(d *drill) func() {
				d.replaceFile("credentials.yaml", "credentials: [{name: typo, may: [reed]}]")
				return func() { d.replaceFile("credentials.yaml", validCredentials) }
			},
			check: "credentials", logged: "unknown permission", alerts: []string{"DuramenCredentialsNotLoaded"},
			healthz: http.StatusServiceUnavailable, level: ring.LevelWarn,
		},
		{
			name: "unreachable issuer", inject: (*drill).stopIssuer,
			check: "issuer keys", logged: "fetch of issuer keys failed",
			alerts:  []string{"DuramenIssuerKeysUnavailable"},
			healthz: http.StatusOK, level: ring.LevelWarn,
		},
		{
			name: "broken overrides file", inject: overrides("overrides: ["),
			check: "limits", logged: "file reload failed", alerts: []string{"DuramenOverridesNotLoaded"},
			healthz: http.StatusServiceUnavailable, level: ring.LevelWarn,
		},
	} {
		// The cases must not run in parallel, because the open file limit applies to the whole process.
		t.Run(f.name, func(t *testing.T) {
			d := newDrill(t, s3)
			realNow := time.Now()
			faketime.Test(t, func(t *testing.T) {
				// S3 rejects signatures that are more than 15 minutes off, so the drill straddles the real time.
				time.Sleep(time.Until(realNow.Add(-7 * time.Minute).Truncate(time.Minute)))
				d.t = t
				d.run(f)
			})
		})
	}
}

func (d *drill) run(f fault) {
	var repair func()
	if f.atStart {
		repair = f.inject(d)
	}
	keepsFiring := slices.Contains(f.alerts, writesRejected)
	if keepsFiring { // The drill outlasts the signatures of S3.
		d.cfg.Bucket = testConfig(d.cfg.DataDir).Bucket
	}
	d.start()
	if !f.atStart {
		for range 4 {
			d.step()
		}
		require.NoError(d.t, d.recovered(), "before the fault")
		repair = f.inject(d)
	}

	// No status page is requested before the alerts fire, because the process must detect the fault
	// by itself.
	detected := d.await(func() error {
		firing := d.firingAlerts()
		for _, alert := range f.alerts {
			if !slices.Contains(firing, alert) || !d.alertmanager.down.Load() && !d.alertmanager.isFiring(alert) {
				return fmt.Errorf("%s does not fire or was not delivered; firing: %s", alert, firing)
			}
		}
		return nil
	})
	require.ElementsMatch(d.t, f.alerts, d.firingAlerts())
	d.requireSymptoms(f)

	repair()
	for began := time.Now(); keepsFiring && time.Since(began) < keepFiring; {
		d.step()
	}
	cleared := d.await(d.recovered)
	require.Regexp(d.t, `msg="health check recovered".* check="?`+f.check+`"?\n`, d.log.String())
	d.t.Logf("alert after %s, cleared after %s", detected, cleared)
}

// requireSymptoms checks the log, the Cluster page and the HTTP probes.
func (n *node) requireSymptoms(f fault) {
	n.t.Helper()
	require.Regexp(n.t, `msg="health check (failed|warning)".* check="?`+f.check+`"? err=`, n.log.String())
	require.Contains(n.t, n.log.String(), f.logged)

	page := n.clusterPage()
	require.Equal(n.t, f.level, page.Level, page.Summary)
	shown := func(c health.Result) bool { return c.Name == f.check && c.State != health.OK }
	require.True(n.t, slices.ContainsFunc(page.Members[0].Health.Checks, shown), page.Members[0].Health.Checks)

	res := n.do(http.MethodGet, "/healthz", nil)
	require.Equal(n.t, f.healthz, res.status, res.body)
	require.NotContains(n.t, res.body, `"status": "ok"`)
	require.Equal(n.t, http.StatusOK, n.do(http.MethodGet, "/ready", nil).status, "the fault must not fail a probe")
}

// Fake time does not advance while a goroutine in the bubble waits on a socket. The node therefore
// has no listener, and the servers close each connection after one response.
type drill struct {
	*node

	dir          string
	cfg          Config
	bucket       *faultproxy.Proxy
	alertmanager *fakeAlertmanager
	issuer       *issuertest.Issuer
	diskFull     atomic.Bool

	tenant  string // receives the writes
	samples int
	// faultyClient is called at each step, unless it is nil.
	faultyClient func()
}

func newDrill(t *testing.T, s3 *s3test.Server) *drill {
	d := &drill{
		node: &node{t: t, log: &logBuffer{}, url: "http://localhost", token: drillToken},
		dir:  t.TempDir(), tenant: "team-0",
		bucket:       faultproxy.Start(t, s3.Address(), nil),
		alertmanager: &fakeAlertmanager{endsAt: map[string]time.Time{}},
	}
	d.bucket.AllowUnusedPlans() // The healthy state is a plan too. Each drill checks the symptoms of its fault.
	d.interceptBucket(nil)
	d.issuer = issuertest.Start(t)
	alertmanager := httptest.NewServer(d.alertmanager)
	t.Cleanup(alertmanager.Close)
	d.replaceFile("overrides.yaml", validOverrides)
	d.replaceFile("rules.yaml", validRules)
	d.replaceFile("credentials.yaml", validCredentials)

	d.cfg = testConfig(filepath.Join(d.dir, "data"), "-own-metrics.enabled", "-log.level=info",
		"-limits.overrides-file="+filepath.Join(d.dir, "overrides.yaml"),
		"-auth.credentials-file="+filepath.Join(d.dir, "credentials.yaml"),
		"-ruler.rule-files="+filepath.Join(d.dir, "rules.yaml"), "-ruler.alertmanager-urls="+alertmanager.URL,
		"-bucket.backend=s3", "-bucket.s3.endpoint="+d.bucket.Address(), "-bucket.s3.insecure",
		"-bucket.s3.bucket-name="+s3.NewBucket(t), "-bucket.s3.region="+s3test.Region,
		"-bucket.s3.access-key-id="+s3test.AccessKey, "-bucket.s3.secret-access-key="+s3test.SecretKey)
	return d
}

func (d *drill) start() {
	env := defaultEnvironment()
	env.host.VolumeSpace = func(string) (free, size int64, err error) {
		if d.diskFull.Load() {
			return 0, 100 << 30, nil
		}
		return 50 << 30, 100 << 30, nil
	}
	var err error
	d.App, err = newApp(d.cfg, d.log, env)
	require.NoError(d.t, err)
	listener := slices.IndexFunc(d.components, func(p builtComponent) bool { return p.name == "http server" })
	d.components[listener].service = service.NewService("http server", service.Phases{})
	d.client = &http.Client{Transport: handlerTransport{d.http.Handler}}

	t, ended := d.t, make(chan error)
	go func() { ended <- d.Run(t.Context()) }()
	t.Cleanup(func() {
		require.NoError(t, <-ended)
		if t.Failed() {
			t.Log(d.log.String())
		}
	})
	d.await(d.notRunning)
}

// step advances the time, and writes a sample of a new series. Faults may fail the write.
func (d *drill) step() {
	time.Sleep(drillStep)
	synctest.Wait()
	d.samples++
	d.push("/api/v1/push", d.tenant, fmt.Sprint("metric_", d.samples), 1, time.Now())
	if d.faultyClient != nil {
		d.faultyClient()
	}
}

func (d *drill) startShards() (repair func()) {
	d.faultyClient = func() {
		for _, shard := range []string{"a", "b"} {
			body := fmt.Sprintf("up{cluster=\"prod-eu\",__replica__=%q,instance=%[1]q} 1\n", shard)
			res := d.do("POST", "/api/v1/import/prometheus", strings.NewReader(body), tenant.HeaderName, d.tenant)
			require.Less(d.t, res.status, 300, res.body)
		}
	}
	return func() { d.faultyClient = nil }
}

func (d *drill) startTwoWriters() (repair func()) {
	d.faultyClient = func() {
		d.push("/api/v1/push", d.tenant, "shared_total", float64(1000+d.samples), time.Now().Add(-time.Second))
		d.push("/api/v1/push", d.tenant, "shared_total", float64(d.samples), time.Now())
	}
	return func() { d.faultyClient = nil }
}

func (d *drill) startMergedStreams() (repair func()) {
	d.faultyClient = func() {
		body := fmt.Sprintf("a.b f=1 %d\na-b f=1", time.Now().Add(-time.Second).UnixNano())
		d.do("POST", "/write", strings.NewReader(body), tenant.HeaderName, d.tenant)
	}
	return func() { d.faultyClient = nil }
}

func (d *drill) startEqualSamples() (repair func()) {
	d.faultyClient = func() {
		d.do("POST", "/write", strings.NewReader("events,job=test value=1"), tenant.HeaderName, d.tenant)
		d.push("/api/v1/push", d.tenant, "events", 1, time.Now())
	}
	return func() { d.faultyClient = nil }
}

// await steps until condition returns nil, and returns the time that this took.
func (d *drill) await(condition func() error) time.Duration {
	d.t.Helper()
	for began := time.Now(); ; d.step() {
		err := condition()
		if err == nil {
			return time.Since(began)
		}
		require.Less(d.t, time.Since(began), drillLimit, err)
	}
}

// recovered returns nil if no alert fires and all pages report OK.
func (d *drill) recovered() error {
	if firing := d.firingAlerts(); len(firing) > 0 {
		return fmt.Errorf("alerts fire: %s", firing)
	}
	if d.alertmanager.isFiring("") {
		return errors.New("the Alertmanager has an unresolved alert")
	}
	if page := d.clusterPage(); page.Level != ring.LevelOK {
		return fmt.Errorf("the Cluster page shows %s", page.Reasons)
	}
	if res := d.do(http.MethodGet, "/healthz", nil); !strings.Contains(res.body, `"status": "ok"`) {
		return fmt.Errorf("/healthz returns %s", res.body)
	}
	return nil
}

// firingAlerts returns the names of the built-in alerts that the API shows as firing.
func (d *drill) firingAlerts() (names []string) {
	res := d.do(http.MethodGet, "/prometheus/api/v1/alerts", nil, tenant.HeaderName, selfmonitoring.Tenant)
	require.Equal(d.t, http.StatusOK, res.status, res.body)
	var response struct {
		Data struct {
			Alerts []struct {
				Labels map[string]string
				State  string
			}
		}
	}
	require.NoError(d.t, json.Unmarshal([]byte(res.body), &response))
	for _, alert := range response.Data.Alerts {
		if alert.State == "firing" {
			names = append(names, alert.Labels["alertname"])
		}
	}
	return names
}

func (d *drill) replaceFile(name, text string) {
	require.NoError(d.t, fsutil.WriteFile(filepath.Join(d.dir, name), []byte(text)))
}

func (d *drill) fillDisk() func() {
	d.diskFull.Store(true)
	return func() { d.diskFull.Store(false) }
}

// exhaustDescriptors leaves too few descriptors for another tenant, and lets a new tenant write.
func (d *drill) exhaustDescriptors() func() {
	var original unix.Rlimit
	require.NoError(d.t, unix.Getrlimit(unix.RLIMIT_NOFILE, &original))
	repair := func() { require.NoError(d.t, unix.Setrlimit(unix.RLIMIT_NOFILE, &original)) }
	d.t.Cleanup(repair)

	open, _, err := fsutil.Descriptors()
	require.NoError(d.t, err)
	require.NoError(d.t, unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: uint64(open + 20), Max: original.Max}))
	d.tenant = "team-1"
	return repair
}

// invalidateCredentials changes the access key of every request, so that the S3 server rejects it.
func (d *drill) invalidateCredentials() func() {
	return d.interceptBucket(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		r.Header.Set("Authorization", strings.Replace(r.Header.Get("Authorization"), s3test.AccessKey, "revoked", 1))
		forward.ServeHTTP(w, r)
	})
}

func (d *drill) makeBucketReadOnly() func() { return d.denyWrites("") }

// denyAlertmanagerState stands for a bucket policy that lists only the prefixes of an earlier release.
func (d *drill) denyAlertmanagerState() func() {
	repair := d.denyWrites("/alertmanager/")
	const config = "alertmanager_config: '{route: {receiver: r}, receivers: [{name: r}]}'"
	res := d.do(http.MethodPost, "/api/v1/alerts", strings.NewReader(config), tenant.HeaderName, d.tenant)
	require.Equal(d.t, http.StatusCreated, res.status, res.body)
	return repair
}

// denyWrites rejects changes to the objects whose path contains a text.
func (d *drill) denyWrites(text string) (repair func()) {
	return d.interceptBucket(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		if r.Method == http.MethodGet || r.Method == http.MethodHead || !strings.Contains(r.URL.Path, text) {
			forward.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		faultproxy.S3Error(http.StatusForbidden, "AccessDenied").Serve(w, r, forward)
	})
}

// interceptBucket passes all bucket requests to serve, or to the S3 server if serve is nil.
func (d *drill) interceptBucket(serve func(http.ResponseWriter, *http.Request, http.Handler)) (repair func()) {
	intercept := func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		w.Header().Set("Connection", "close")
		if serve == nil {
			forward.ServeHTTP(w, r)
			return
		}
		serve(w, r, forward)
	}
	d.bucket.SetPlan(faultproxy.Always(faultproxy.Func("drill", intercept)))
	return func() { d.interceptBucket(nil) }
}

// stopIssuer stops the issuer just after a fetch, when the detection takes longest. Writes must continue.
func (d *drill) stopIssuer() func() {
	d.replaceFile("credentials.yaml", "issuers: ["+d.issuer.Entry("i")+"]\n"+
		strings.Replace(validCredentials, "secrets:", "identities: [{issuer: i, claims: {sub: ada}}], secrets:", 1))
	d.step()
	d.issuer.Intercept(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	d.faultyClient = func() {
		d.token = d.issuer.Token(nil)
		require.Less(d.t, d.push("/api/v1/push", d.tenant, "with_jwt", 1, time.Now()).status, 300)
	}
	return func() { d.issuer.Intercept(nil) }
}

func (d *drill) stopAlertmanager() func() {
	d.alertmanager.down.Store(true)
	return func() { d.alertmanager.down.Store(false) }
}

// fakeAlertmanager records the last state of each alert. A real one cannot follow the fake time.
type fakeAlertmanager struct {
	down atomic.Bool

	mu     sync.Mutex
	endsAt map[string]time.Time // by alert name
}

func (a *fakeAlertmanager) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if a.down.Load() {
		panic(http.ErrAbortHandler)
	}
	w.Header().Set("Connection", "close")
	var alerts []struct {
		Labels map[string]string
		EndsAt time.Time
	}
	if err := json.NewDecoder(r.Body).Decode(&alerts); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, alert := range alerts {
		a.endsAt[alert.Labels["alertname"]] = alert.EndsAt
	}
}

// isFiring reports whether the named alert fires at the caller's time. An empty name matches any alert.
func (a *fakeAlertmanager) isFiring(name string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for alert, endsAt := range a.endsAt {
		if (name == "" || name == alert) && endsAt.After(time.Now()) {
			return true
		}
	}
	return false
}

// handlerTransport serves requests without a socket.
type handlerTransport struct{ handler http.Handler }

func (h handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	h.handler.ServeHTTP(w, r)
	return w.Result(), nil
}
