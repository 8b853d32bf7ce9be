package app

import (
	"net/http"

	"github.com/duramendb/duramen/ring/memberrpc"
)

// registerMemberHandlers registers the requests of other members that this process serves.
func (a *App) registerMemberHandlers() {
	memberrpc.Handle(a.members, memberHealth, a.reportHealth)
	memberrpc.Handle(a.members, tenantUse, a.answerTenantUse)
	if a.ingester != nil {
		memberrpc.Handle(a.members, unshippedQuestion, a.answerUnshipped)
	}
	if a.compactor != nil {
		memberrpc.Handle(a.members, compactionQuestion, a.answerCompaction)
		memberrpc.Handle(a.members, compactorStatus, memberrpc.HTTPHandler(http.MethodGet, a.compactor.ServeStatus))
		memberrpc.Handle(a.members, compactorRun, memberrpc.HTTPHandler(http.MethodPost, a.compactor.ServeRun))
	}
	if a.querier != nil {
		a.registerQueryHandlers()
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
