package admin

import (
	"context"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// deletionsMethod makes an ingester read the series deletions of a tenant.
const deletionsMethod memberrpc.Method[string, memberrpc.None] = "learn deletions"

func (a *API) learnDeletions(ctx context.Context, tenantID string) (memberrpc.None, error) {
	return memberrpc.None{}, a.proc.Ingester.LearnDeletions(ctx, tenantID)
}

// AnnounceDeletions makes the ingesters read a tenant's series deletions. If it returns nil, every write quorum
// includes an ingester that knows them. That ingester exposes the replicas that have missed the announcement.
func (a *API) AnnounceDeletions(ctx context.Context, tenantID string) error {
	_, missing := deletionsMethod.CallAll(ctx, a.proc.Members, tenantID, ring.RoleIngester)
	if len(missing) == 0 {
		return nil
	}
	if r := a.proc.Members.Ring(); r != nil {
		zones := map[string]bool{}
		for _, m := range missing {
			member, _ := r.Get(m.Member)
			if d := r.Record().Find(member.StorageID); d != nil {
				zones[d.Zone] = true
			}
		}
		if len(zones) < r.Quorum() {
			return nil
		}
	}
	return errkind.New(errkind.Unavailable, "too few ingesters responded (%s: %s)",
		missing[0].Member, missing[0].Reason)
}
