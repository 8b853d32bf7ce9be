package ruler

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulestore"
)

var errDisabled = errors.New("the operator has disabled the rules of this tenant (rules_disabled)")

// fingerprint identifies a version of a rule group across restarts. It ignores ChangedAt, which a rule
// file loses in a restart.
func fingerprint(g *rulestore.Group) uint64 {
	text := fmt.Appendln(nil, g.Namespace, "\x00", g.Name, g.SourceTenants, g.Interval, g.QueryOffset, g.Limit,
		g.Labels, g.Rules)
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}

// skipReason returns a non-retryable error if the group must be neither parsed nor evaluated.
func (l *loader) skipReason() error { return l.skipReasonOf(l.fingerprint) }

func (l *loader) skipReasonOf(fingerprint uint64) error {
	if l.disabled(l.tenant) {
		return errkind.Wrap(errkind.Unprocessable, errDisabled)
	}
	return errkind.Wrap(errkind.Unprocessable, l.crashes.Skipped(l.tenant, fingerprint))
}

// disabled reports whether the operator has disabled a tenant's rules. The built-in alerts always run, because
// the setting is meant for emergencies.
func (d *deps) disabled(tenantID string) bool {
	return tenantID != d.opts.SelfMonitoringTenant && d.limits.For(tenantID).RulesDisabled
}

// crashing reports whether the group is skipped because of crashes.
func (l *loader) crashing() bool {
	return l.unloaded != nil && !errors.Is(l.unloaded, errDisabled) && !l.definition.deleted
}

// outline returns a group without labels and annotations. It is enough to report the rules' health.
func outline(group rulefmt.RuleGroup) rulefmt.RuleGroup {
	bare := make([]rulefmt.Rule, len(group.Rules))
	for i, r := range group.Rules {
		bare[i] = rulefmt.Rule{Record: r.Record, Alert: r.Alert, Expr: r.Expr}
	}
	group.Labels, group.Rules = nil, bare
	return group
}

// track calls run, and attributes a crash in that time to w. The self-monitoring tenant is exempt,
// because its alerts must report crashes and a stalled disk.
func (d *deps) track(w crashloop.Work, run func() (completed bool)) {
	if w.Tenant == d.opts.SelfMonitoringTenant {
		run()
		return
	}
	d.crashes.Track(w, run)
}

// reportSkippedGroups updates the metric and the health check, and logs newly skipped groups.
func (r *Ruler) reportSkippedGroups() {
	var crashing, disabled, denied int64
	for _, g := range r.groups {
		g.mu.Lock()
		isCrashing, logged := g.loader.crashing(), g.crashLogged
		def, reason := g.loader.definition, g.loader.unloaded
		g.crashLogged = isCrashing
		var newDenial error
		if g.loader.denied != nil {
			if denied++; !g.loader.denied.logged {
				newDenial, g.loader.denied.logged = g.loader.denied.err, true
			}
		}
		g.mu.Unlock()

		switch {
		case r.disabled(g.tenant):
			disabled++
		case isCrashing:
			crashing++
		}
		if newDenial != nil {
			r.log.Warn("rule group not loaded", "tenant", g.tenant, "namespace", def.Namespace, "group", def.Name,
				"err", newDenial)
		}
		if isCrashing && !logged {
			r.log.Error("rule group skipped after repeated crashes", "tenant", g.tenant, "namespace", def.Namespace,
				"group", def.Name, "err", reason)
		}
	}
	r.crashingGroups.Store(crashing)
	r.disabledGroups.Store(disabled)
	r.deniedGroups.Store(denied)
	r.metrics.deniedGroups.Set(float64(denied))
	r.metrics.skipped.Set(float64(crashing))
	r.metrics.disabled.Set(float64(disabled))
}

// forgetCrashesOfDisabledTenants lets an operator resume skipped groups, by disabling and enabling the
// tenant's rules.
func (r *Ruler) forgetCrashesOfDisabledTenants() {
	for tenantID := range r.rules {
		if r.limits.For(tenantID).RulesDisabled {
			r.crashes.Forget(tenantID)
		}
	}
}

// CheckGroups is a health check that warns while rule groups are skipped because of crashes. The result
// is visible to all tenants, so it omits the names of the groups.
func (r *Ruler) CheckGroups() error {
	if n := r.crashingGroups.Load(); n > 0 {
		return health.AsWarning(fmt.Errorf(
			"%d rule group(s) are skipped after repeated crashes; see the log for their names", n))
	}
	return nil
}

// CheckStoppedRules is like CheckGroups, for the groups that are disabled or that lack memory.
func (r *Ruler) CheckStoppedRules() error {
	var errs []error
	if n := r.disabledGroups.Load(); n > 0 {
		errs = append(errs, fmt.Errorf("%d rule group(s) are disabled by limits.rules_disabled", n))
	}
	if n := r.deniedGroups.Load(); n > 0 {
		errs = append(errs, fmt.Errorf(
			"%d rule group(s) do not fit into their tenant's memory account; see the log for their names", n))
	}
	return health.AsWarning(errors.Join(errs...))
}
