package app

import (
	"fmt"
	"net/http"
	"path/filepath"

	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/ruler/rulesapi"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildRules builds the rule sources and the rules API. The sources are the bucket, the rule files
// and the built-in alerts. Rule expressions are parsed with the querier's PromQL parser.
func buildRules(a *App) (*service.Service, error) {
	log := a.logger("rules")
	parser := a.querier.Parser()
	a.ruleStore = rulestore.New(a.guardedBucket, a.limits, parser, a.now, log, a.reg)
	a.ruleStore.ChargeTo(a.accounts)
	a.rulerCluster = rulercluster.New(a.ring, a.members, a.dataDir.StorageID())
	a.onClose(a.rulerCluster.Close)
	a.ruleStore.OnChange(a.rulerCluster.BroadcastRulesChanged)

	wakeRuler := func() {
		if a.ruler != nil {
			a.ruler.RulesChanged()
		}
	}
	rulercluster.HandleRulesChanged(a.members, func(tenantID string, version uint64) {
		a.ruleStore.NoteVersion(tenantID, version)
		wakeRuler()
	})
	if a.cfg.hasRole(roleRuler) {
		a.ruleStore.EnableLocalCache(filepath.Join(a.dataDir.Path(), "ruler"))
	}

	sources := []rulestore.Source{a.ruleStore}
	var fileWatcher *service.Service
	a.ruleFiles = rulestore.NewFiles(a.cfg.defaultTenant(), a.cfg.Ruler.RuleFiles, parser, log, a.reg)
	if len(a.cfg.Ruler.RuleFiles) > 0 {
		a.ruleFiles.OnChange(wakeRuler)
		fileWatcher = a.ruleFiles.Service()
		sources = append(sources, a.ruleFiles)
	}
	if a.cfg.OwnMetrics.Enabled {
		groups, err := a.builtInAlerts()
		if err != nil {
			return nil, err
		}
		sources = append(sources, rulestore.NewStatic(selfmonitoring.Tenant, "duramen", groups))
	}

	a.rules = rulestore.Join(sources...)
	a.rulesAPI = rulesapi.New(a.rules, a.rulerCluster.State, a.alertmanagers,
		a.cfg.Ruler.Evaluation.EvaluationInterval, parser, a.accounts)
	a.watch("rules", a.ruleFiles.Check)
	return fileWatcher, nil
}

func buildNotifier(a *App) (_ *service.Service, err error) {
	scheme, err := httpserver.Scheme(a.cfg.Server.WebConfigFile)
	if err != nil {
		return nil, fmt.Errorf("server.web_config_file: %w", err)
	}
	ownURL := func() string { return scheme + "://" + a.httpHostPort() }
	cfg := a.cfg.Ruler.Notify
	if cfg.TenantLabel == "" {
		// Without the label, one tenant could resolve an equal alert of another tenant.
		cfg.TenantLabel = "tenant"
		if !a.cfg.Auth.Enabled() {
			cfg.UnlabeledTenant = a.cfg.defaultTenant()
		}
	}
	a.notifier, err = notify.New(cfg, ownURL, a.limits, a.accounts, a.logger("notifier"), a.reg)
	if err != nil {
		return nil, err
	}
	a.connectAlertmanager()
	return a.notifier.Service(), nil
}

func (a *App) alertmanagers(tenantID string) []string { return a.notifier.Alertmanagers(tenantID) }

// ruleEndpoints returns the handlers of the Prometheus API endpoints for rules, alerts and
// Alertmanagers. The querier needs these handlers before the rules API has been built, so each
// handler looks up the rules API only when it is called.
func (a *App) ruleEndpoints() map[string]func(r *http.Request, tenantID string) (v1.Response, error) {
	endpoints := map[string]func(r *http.Request, tenantID string) (v1.Response, error){}
	for _, name := range []string{"rules", "alerts", "alertmanagers"} {
		endpoints[name] = func(r *http.Request, tenantID string) (v1.Response, error) {
			return a.rulesAPI.Endpoints()[name](r, tenantID)
		}
	}
	return endpoints
}

// ruleRoutes returns the HTTP routes of the rule APIs, for a querier or ruler. The rule
// configuration API is served at each of the paths that mimirtool, cortextool and Grafana use. The
// Prometheus rules API is served only under apiPrefix.
func (a *App) ruleRoutes() (table []route) {
	read := a.needs(auth.Read)
	readOrChange := a.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: auth.Rules})
	for _, path := range []string{
		apiPrefix + "/config/v1/rules", apiPrefix + "/rules", "/api/prom/rules", "/api/v1/rules",
	} {
		definitions := a.ruleStore.Handler(path)
		for _, path := range []string{path, path + "/"} {
			table = append(table,
				newRoute("GET POST DELETE", path, readOrChange, definitions).WithBodyLimit(rulestore.MaxGroupBytes))
		}
	}
	if !a.cfg.hasRole(roleQuerier) {
		handler := a.querier.Handler(apiPrefix)
		for name := range a.rulesAPI.Endpoints() {
			table = append(table, newRoute("GET OPTIONS", apiPrefix+"/api/v1/"+name, read, handler))
		}
	}
	return append(table,
		newRoute("GET", "/api/v1/rule_groups", read, handlerFunc(a.rulesAPI.ServeGroups)),
		newRoute("GET", "/ruler/rule_groups", a.needs(auth.ListTenants), a.ruleStore.AllGroupsHandler()),
		newRoute("POST", "/ruler/delete_tenant_config", a.needs(auth.Admin), a.ruleStore.DeleteTenantHandler()),
	)
}
