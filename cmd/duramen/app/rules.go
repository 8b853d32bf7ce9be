package app

import (
	"fmt"
	"net/http"
	"path/filepath"

	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/ruler/rulesapi"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/auth"
)

// buildRules builds the rule sources and the rules API. The sources are the bucket, the rule files
// and the built-in alerts. Rule expressions are parsed with the querier's PromQL parser.
func (ru *rulerRole) buildRules() (*service.Service, error) {
	log := ru.logger("rules")
	parser := ru.read.querier.Parser()
	ru.ruleStore = rulestore.New(ru.guardedBucket, ru.limits, parser, ru.now, log, ru.reg)
	ru.ruleStore.ChargeTo(ru.accounts)
	ru.rulerCluster = rulercluster.New(ru.ring, ru.members, ru.dataDir.StorageID())
	ru.onClose(ru.rulerCluster.Close)
	ru.ruleStore.OnChange(ru.rulerCluster.BroadcastRulesChanged)

	wakeRuler := func() {
		if ru.ruler != nil {
			ru.ruler.RulesChanged()
		}
	}
	rulercluster.HandleRulesChanged(ru.members, func(tenantID string, version uint64) {
		ru.ruleStore.NoteVersion(tenantID, version)
		wakeRuler()
	})
	if ru.cfg.hasRole(roleRuler) {
		ru.ruleStore.EnableLocalCache(filepath.Join(ru.dataDir.Path(), "ruler"))
	}

	sources := []rulestore.Source{ru.ruleStore}
	var fileWatcher *service.Service
	ruleFiles := rulestore.NewFiles(ru.cfg.defaultTenant(), ru.cfg.Ruler.RuleFiles, parser, log, ru.reg)
	if len(ru.cfg.Ruler.RuleFiles) > 0 {
		ruleFiles.OnChange(wakeRuler)
		fileWatcher = ruleFiles.Service()
		sources = append(sources, ruleFiles)
	}
	if ru.cfg.OwnMetrics.Enabled {
		groups, err := ru.cfg.builtInAlerts()
		if err != nil {
			return nil, err
		}
		sources = append(sources, rulestore.NewStatic(selfmonitoring.Tenant, "duramen", groups))
	}

	ru.rules = rulestore.Join(sources...)
	ru.rulesAPI = rulesapi.New(ru.rules, ru.rulerCluster.State, ru.alertmanagers,
		ru.cfg.Ruler.Evaluation.EvaluationInterval, parser, ru.accounts)
	ru.watch("rules", ruleFiles.Check)
	return fileWatcher, nil
}

func (ru *rulerRole) buildNotifier() (_ *service.Service, err error) {
	scheme, err := httpserver.Scheme(ru.cfg.Server.WebConfigFile)
	if err != nil {
		return nil, fmt.Errorf("server.web_config_file: %w", err)
	}
	ownURL := func() string { return scheme + "://" + ru.httpHostPort() }
	cfg := ru.cfg.Ruler.Notify
	if cfg.TenantLabel == "" {
		// Without the label, one tenant could resolve an equal alert of another tenant.
		cfg.TenantLabel = "tenant"
		if !ru.cfg.Auth.Enabled() {
			cfg.UnlabeledTenant = ru.cfg.defaultTenant()
		}
	}
	ru.notifier, err = notify.New(cfg, ownURL, ru.limits, ru.accounts, ru.logger("notifier"), ru.reg)
	if err != nil {
		return nil, err
	}
	ru.connectAlertmanager()
	return ru.notifier.Service(), nil
}

func (ru *rulerRole) alertmanagers(tenantID string) []string {
	return ru.notifier.Alertmanagers(tenantID)
}

// ruleEndpoints returns the handlers of the Prometheus API endpoints for rules, alerts and
// Alertmanagers. The querier needs these handlers before the rules API has been built, so each
// handler looks up the rules API only when it is called.
func (ru *rulerRole) ruleEndpoints() map[string]func(r *http.Request, tenantID string) (v1.Response, error) {
	endpoints := map[string]func(r *http.Request, tenantID string) (v1.Response, error){}
	for _, name := range []string{"rules", "alerts", "alertmanagers"} {
		endpoints[name] = func(r *http.Request, tenantID string) (v1.Response, error) {
			return ru.rulesAPI.Endpoints()[name](r, tenantID)
		}
	}
	return endpoints
}

// ruleRoutes returns the HTTP routes of the rule APIs, for a querier or ruler. The rule
// configuration API is served at each of the paths that mimirtool, cortextool and Grafana use. The
// Prometheus rules API is served only under apiPrefix.
func (ru *rulerRole) ruleRoutes() (table []route) {
	read := ru.needs(auth.Read)
	readOrChange := ru.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: auth.Rules})
	for _, path := range []string{
		apiPrefix + "/config/v1/rules", apiPrefix + "/rules", "/api/prom/rules", "/api/v1/rules",
	} {
		definitions := ru.ruleStore.Handler(path)
		for _, path := range []string{path, path + "/"} {
			table = append(table,
				newRoute("GET POST DELETE", path, readOrChange, definitions).WithBodyLimit(rulestore.MaxGroupBytes))
		}
	}
	if !ru.cfg.hasRole(roleQuerier) {
		handler := ru.read.querier.Handler(apiPrefix)
		for name := range ru.rulesAPI.Endpoints() {
			table = append(table, newRoute("GET OPTIONS", apiPrefix+"/api/v1/"+name, read, handler))
		}
	}
	return append(table,
		newRoute("GET", "/api/v1/rule_groups", read, handlerFunc(ru.rulesAPI.ServeGroups)),
		newRoute("GET", "/ruler/rule_groups", ru.needs(auth.ListTenants), ru.ruleStore.AllGroupsHandler()),
		newRoute("POST", "/ruler/delete_tenant_config", ru.needs(auth.Admin), ru.ruleStore.DeleteTenantHandler()),
	)
}
