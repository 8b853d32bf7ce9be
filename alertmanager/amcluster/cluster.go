// Package amcluster connects the built-in Alertmanager to the ring. It chooses the replicas of each tenant,
// carries their exchanges, and forwards API requests to them. On a single node, the local ruler is the only
// replica. Cluster is the entry point.
package amcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/golang/snappy"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	exchangeMethod memberrpc.Method[alertmanager.Request, alertmanager.Response] = "alertmanager exchange"
	pingMethod     memberrpc.Method[memberrpc.None, bool]                        = "alertmanager ping"
	// The body of the response to requestMethod is compressed with Snappy.
	requestMethod memberrpc.Method[amapi.Request, amapi.Response] = "alertmanager request"

	// requestTimeout bounds a forwarded request. It covers a test notification.
	requestTimeout = time.Minute
	// requestCopies is the memory of a forwarded request as a multiple of its body.
	requestCopies = 5
)

// Cluster implements alertmanager.Peers. It is safe for concurrent use after Serve.
type Cluster struct {
	members *memberrpc.Node
	local   *amapi.API // nil unless this process is a ruler
}

// New returns a Cluster.
func New(members *memberrpc.Node) *Cluster { return &Cluster{members: members} }

// Serve makes this process a candidate for the requests of tenants. accounts may be nil.
func (c *Cluster) Serve(manager *alertmanager.Manager, api *amapi.API, accounts *memaccount.Accounts) {
	c.local = api
	pingMethod.Handle(c.members, func(context.Context, memberrpc.None) (bool, error) { return true, nil })
	exchangeMethod.Handle(c.members, func(
		_ context.Context, r alertmanager.Request,
	) (alertmanager.Response, error) {
		if err := tenant.ValidateID(r.Tenant); err != nil {
			return alertmanager.Response{}, err
		}
		return manager.Exchange(r)
	})
	requestMethod.Handle(c.members, func(ctx context.Context, r amapi.Request) (amapi.Response, error) {
		if err := tenant.ValidateID(r.Tenant); err != nil {
			return amapi.Response{}, err
		}
		var memory memaccount.Charge
		if r.Operation != amapi.RuleAlerts { // See amapi.Client.PostRuleAlerts.
			memory = accounts.NewCharge(r.Tenant, memaccount.Requests)
		}
		defer memory.Release()
		if err := memory.Grow(requestCopies * int64(len(r.Body))); err != nil {
			return amapi.Response{}, err
		}
		response := api.Serve(ctx, r, &memory)
		response.Body = snappy.Encode(nil, response.Body)
		return response, nil
	})
}

// Placement implements alertmanager.Peers.
func (c *Cluster) Placement(tenantID string) alertmanager.Placement {
	r := c.members.Ring()
	if r == nil {
		return alertmanager.Placement{Joined: true}
	}

	live, all := r.Members(ring.RoleRuler), len(r.Recipients(ring.RoleRuler))
	p := alertmanager.Placement{
		Rank: alertmanager.Replicas, Degraded: len(live) < all, Minority: 2*len(live) <= all,
		Joined: slices.ContainsFunc(live, func(m ring.Member) bool { return m.ID == c.members.Self() }),
	}
	for rank, m := range ring.RankedOwners(live, tenantID, alertmanager.Replicas) {
		if m.ID == c.members.Self() {
			p.Rank = rank
		} else {
			p.Others = append(p.Others, m.ID)
		}
	}
	return p
}

// Exchange implements alertmanager.Peers.
func (c *Cluster) Exchange(ctx context.Context, id string, r alertmanager.Request) (alertmanager.Response, error) {
	member, ok := c.members.Ring().Get(id)
	if !ok {
		return alertmanager.Response{}, errors.New("the member has left the ring")
	}
	return exchangeMethod.Call(ctx, c.members, member, r)
}

// Forward implements amapi.Client.Forward. It chooses the first replica that responds to a ping, because a
// change must not be retried. All requests of a tenant therefore reach one replica, which orders them.
func (c *Cluster) Forward(ctx context.Context, r amapi.Request, memory *memaccount.Charge) (amapi.Response, error) {
	replicas := []ring.Member{{ID: c.members.Self()}}
	if current := c.members.Ring(); current != nil {
		replicas = ring.RankedOwners(current.Members(ring.RoleRuler), r.Tenant, alertmanager.Replicas)
	}
	if r.Operation == amapi.RuleAlerts { // An isolated ruler must be able to report its own state.
		replicas = append(replicas, ring.Member{ID: c.members.Self()})
	}

	err := errors.New("no running ruler supports it")
	for _, m := range replicas {
		if m.ID != c.members.Self() {
			pingCtx, cancel := context.WithTimeout(ctx, alertmanager.PeerTimeout)
			_, err = pingMethod.Call(pingCtx, c.members, m, memberrpc.None{})
			cancel()
			if err == nil {
				return c.forwardTo(ctx, m, r, memory)
			}
		} else if c.local != nil {
			return c.local.Serve(ctx, r, memory), nil
		}
	}
	return amapi.Response{}, errkind.New(errkind.Unavailable, "the built-in Alertmanager is unavailable: %w", err)
}

func (c *Cluster) forwardTo(
	ctx context.Context, m ring.Member, r amapi.Request, memory *memaccount.Charge,
) (response amapi.Response, err error) {
	if err := memory.Grow(requestCopies * int64(len(r.Body))); err != nil {
		return response, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if response, err = requestMethod.Call(ctx, c.members, m, r); err != nil {
		return response, errkind.Wrap(errkind.Unavailable, fmt.Errorf("ruler %s: %w", m.ID, err))
	}

	size, err := snappy.DecodedLen(response.Body)
	if err == nil {
		err = memory.ResizeOrReject(int64(size))
	}
	if err == nil {
		response.Body, err = snappy.Decode(nil, response.Body)
	}
	return response, err
}
