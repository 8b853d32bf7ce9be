// Package tenantdrill is the part of the fault drill that concerns the data of tenants. Each fault has its
// own tenant, so one run in fake time covers all faults, and shows that they raise no alert for other tenants.
package tenantdrill

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/issuertest"
)

const (
	// OperatorToken has all permissions. The token of each tenant is its ID.
	OperatorToken = "operator"

	step       = 30 * time.Second
	alertLimit = 15 * time.Minute
	// resolveLimit includes keep_firing_for and the group interval.
	resolveLimit = 25 * time.Minute
)

// Drill injects the faults and observes the notifications.
type Drill struct {
	// Do sends a request to any running process. headers holds names and values. An error status is an error.
	Do func(method, path string, body []byte, headers ...string) ([]byte, error)

	t      *testing.T
	dir    string
	issuer *issuertest.Issuer
	broken bool
	began  time.Time

	mu sync.Mutex
	// firing and first are keyed by the recipient, the affected tenant and the alert name. For unattributed writes,
	// the reason replaces the affected tenant.
	firing map[[3]string]bool
	first  map[[3]string]time.Time
}

// New writes the files of a healthy server to dir.
func New(t *testing.T, dir string, issuer *issuertest.Issuer) *Drill {
	d := &Drill{t: t, dir: dir, issuer: issuer, firing: map[[3]string]bool{}, first: map[[3]string]time.Time{}}
	d.writeFiles()
	return d
}

// Flags returns the flags that each process needs.
func (d *Drill) Flags() []string {
	return []string{
		"-auth.credentials-file=" + filepath.Join(d.dir, "credentials.yaml"),
		"-limits.overrides-file=" + filepath.Join(d.dir, "overrides.yaml"),
	}
}

// Receive stands for the receivers of all tenants.
func (d *Drill) Receive(m delivery.Message) delivery.Result {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch m.Integration.Receiver {
	case "down":
		return delivery.Result{Err: errors.New("connection refused"), Retry: true}
	case "threadless":
		return delivery.Result{Warning: delivery.ThreadWarning}
	case "moved":
		return delivery.Result{Warning: "the receiver sent a redirect"}
	}
	for _, a := range m.Alerts {
		key := [3]string{m.Tenant, m.Tenant, a.Name()}
		if about := a.Labels["exported_tenant"]; about != "" {
			key[1] = string(about)
		}
		if a.Name() == unattributed {
			key[1] = string(a.Labels["reason"])
		}
		if d.firing[key] = !a.Resolved(); d.first[key].IsZero() {
			d.first[key] = time.Now()
		}
	}
	return delivery.Result{}
}

// Run injects all faults, calls disturb two minutes later, and requires the notifications.
func (d *Drill) Run(disturb func()) {
	d.setReceiver(tenant.System, "working")
	d.configureTenants()
	d.advance(3 * time.Minute)

	d.broken, d.began = true, time.Now()
	d.writeFiles()
	d.configureTenants()
	d.advance(2 * time.Minute)
	disturb()
	d.advance(alertLimit - time.Since(d.began))

	d.mu.Lock()
	first := maps.Clone(d.first)
	d.mu.Unlock()
	want := [][3]string{{tenant.System, "unknown_token", unattributed}, {tenant.System, "no_credential", unattributed}}
	for id, f := range faults {
		for _, name := range f.alerts {
			want = append(want, [3]string{tenant.System, id, name})
			if !f.operatorOnly {
				want = append(want, [3]string{id, id, name})
			}
		}
	}
	for _, key := range want {
		if !first[key].IsZero() {
			d.t.Logf("%s after %s", key, first[key].Sub(d.began).Round(time.Second))
		}
	}
	require.ElementsMatch(d.t, want, d.firingAlerts(false))
	d.requireDiagnosis()
}

// Repair applies the fixes of the runbooks, and requires that all alerts resolve.
func (d *Drill) Repair() {
	d.broken = false
	d.writeFiles()
	d.configureTenants()
	d.advance(resolveLimit)
	require.Empty(d.t, d.firingAlerts(true))
}

// firingAlerts returns the keys of the data health alerts that were sent. If onlyCurrent is true, it omits the
// resolved alerts.
func (d *Drill) firingAlerts(onlyCurrent bool) (keys [][3]string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, firing := range d.firing {
		aboutProcess := key[1] == tenant.System
		fromMetrics := key[0] == tenant.System && slices.Contains(metricAlerts, key[2])
		if strings.HasPrefix(key[2], "Duramen") && !aboutProcess && !fromMetrics && (firing || !onlyCurrent) {
			keys = append(keys, key)
		}
	}
	return keys
}

// requireDiagnosis checks the API to which the runbooks refer.
func (d *Drill) requireDiagnosis() {
	for id, f := range faults {
		body := d.must(id, "GET", "/api/v1/data_health", "")
		require.Contains(d.t, string(body), f.shown, id)
		var health admin.DataHealth
		require.NoError(d.t, json.Unmarshal(body, &health))
		var names []string
		for _, a := range health.Alerts {
			names = append(names, a.Name)
		}
		require.ElementsMatch(d.t, f.alerts, names, id)
		require.Equal(d.t, len(names) > 0, health.Status == admin.StatusProblems, id)
	}

	var list admin.TokenList
	require.NoError(d.t, json.Unmarshal(d.must("healthy", "GET", "/api/v1/tokens?tenant=healthy", ""), &list))
	require.Len(d.t, list.Tokens, 2)
	require.WithinDuration(d.t, time.Now(), list.Tokens[0].LastUse, step+5*time.Second)
}

func (d *Drill) advance(period time.Duration) {
	for end := time.Now().Add(period); time.Now().Before(end); {
		var writes sync.WaitGroup
		for id, f := range faults {
			w := write{path: "/api/v1/import/prometheus", token: d.token(id), tenant: id, body: "up 0\n"}
			if d.broken && f.write != nil {
				f.write(&w)
			}
			if w.body != "" {
				headers := []string{"Authorization", "Bearer " + w.token, tenant.HeaderName, w.tenant}
				if w.contentType != "" {
					headers = append(headers, "Content-Type", w.contentType)
				}
				writes.Go(func() { _, _ = d.Do("POST", w.path, []byte(w.body), headers...) }) // Faults fail the write.
			}
		}
		time.Sleep(min(step, time.Until(end)))
		writes.Wait()
	}
}

// token returns the token that the client of a tenant currently sends.
func (d *Drill) token(tenantID string) string {
	f := faults[tenantID]
	if !f.jwt {
		return tenantID
	}
	claims := issuertest.Claims{"sub": tenantID}
	if d.broken && f.tokenLifetime != 0 {
		claims["iat"], claims["exp"] = d.began.Unix(), d.began.Add(f.tokenLifetime).Unix()
	}
	return d.issuer.Token(claims)
}

func (d *Drill) must(tenantID, method, path, body string) []byte {
	response, err := d.Do(method, path, []byte(body),
		"Authorization", "Bearer "+OperatorToken, tenant.HeaderName, tenantID)
	require.NoError(d.t, err, "%s of %s", path, tenantID)
	return response
}

func (d *Drill) configureTenants() {
	for id, f := range faults {
		switch {
		case !d.broken || f.receiver == "":
			d.setReceiver(id, "working")
		case f.receiver == noReceiver:
			d.must(id, "DELETE", "/api/v1/alerts", "")
		default:
			d.setReceiver(id, f.receiver)
		}
		if rule := f.rule; rule != "" {
			if !d.broken {
				rule = "{alert: Never, expr: up > 1}"
			}
			d.must(id, "POST", "/prometheus/config/v1/rules/drill", "name: g\nrules: ["+rule+"]")
		}
	}
}

// setReceiver sends the alerts of the tenant's own rules to the named receiver, and all others to a working one.
func (d *Drill) setReceiver(tenantID, name string) {
	d.must(tenantID, "POST", "/api/v1/alerts", fmt.Sprintf(`alertmanager_config: |
  route: {receiver: default, group_by: ['...'], routes: [{receiver: %s, matchers: [alertname=Down]}]}
  receivers:
  - {name: default, webhook_configs: [{url: 'http://127.0.0.1:1'}]}
  - {name: %[1]s, webhook_configs: [{url: 'http://127.0.0.1:1'}]}`, name))
}

func (d *Drill) writeFiles() {
	credentials := fmt.Appendf(nil, "credentials:\n- {name: operator, tenants: ['*'], "+
		"may: [write, read, rules, operate], secrets: [{token_sha256: %s}]}\n", auth.HashToken(OperatorToken))
	overrides := []byte("overrides:\n")
	for id, f := range faults {
		accepted, until, limits := id, "", ""
		if d.broken {
			limits = f.limits
			if f.removeToken {
				accepted = "new " + id
			}
			if f.tokenLifetime != 0 {
				until = d.began.Add(f.tokenLifetime).Format(time.RFC3339)
			}
		}
		proof := fmt.Sprintf("secrets: [{token_sha256: %s, until: %q}]", auth.HashToken(accepted), until)
		if f.jwt {
			proof = fmt.Sprintf("identities: [{issuer: i, claims: {sub: %s}}]", accepted)
		}
		credentials = fmt.Appendf(credentials, "- {name: %s, tenants: [%[1]s], may: [write], expect: %q, %s}\n",
			id, f.expect, proof)
		overrides = fmt.Appendf(overrides, "  %s: {%s}\n", id, limits)
	}
	credentials = fmt.Appendf(credentials, "issuers: [%s]\n", d.issuer.Entry("i"))
	require.NoError(d.t, fsutil.WriteFile(filepath.Join(d.dir, "credentials.yaml"), credentials))
	require.NoError(d.t, fsutil.WriteFile(filepath.Join(d.dir, "overrides.yaml"), overrides))
}
