package app

import (
	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// newAdminAPI returns the status API. All parts and the health monitor must have been built.
func (a *App) newAdminAPI() *admin.API {
	p := admin.Process{
		Version: a.build.Version, Roles: a.cfg.ringRoles(), StartTime: a.began, DataDir: a.dataDir.Path(),
		DeleteDelay: a.cfg.Manifest.DeleteDelay, FiringAlerts: a.firingOwnAlerts, QueryLog: a.logger("querier"),
		Members: a.members, Monitor: a.monitor, Limits: a.limits, Cluster: compactorCluster{a},
		Gossip: a.ring, Peers: a.peerSync,
		Manifests: a.manifests, Ingester: a.ingester, Distributor: a.distributor, Compactor: a.compactor,
	}
	p.HTTPAddress = func() string {
		_, address := a.addresses()
		return address
	}
	if a.querier != nil {
		p.Queries = a.querier.Activity()
	}
	return admin.New(p)
}

// registerMemberHandlers registers the requests about rules that this process serves.
func (a *App) registerMemberHandlers() {
	if a.querier != nil {
		memberrpc.Handle(a.members, rulesChanged, a.answerRulesChanged)
	}
	if a.ruler != nil {
		memberrpc.Handle(a.members, ruleGroups, a.answerRuleGroups)
		memberrpc.Handle(a.members, ruleProgressRequest, a.serveRuleProgress)
	}
	if a.distributor != nil {
		memberrpc.Handle(a.members, writeStatusRequest, a.serveWriteStatus)
	}
}
