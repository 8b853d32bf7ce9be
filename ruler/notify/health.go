package notify

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/tenant"
)

// probeInterval is the time between probes of the default Alertmanagers while they are reachable.
const probeInterval = time.Minute

// HealthCheck returns a check that warns while notifications fail, or while a default Alertmanager is
// unreachable. The check must not run concurrently with itself.
//
// The result is visible to all tenants, so it omits the URLs and responses of per-tenant Alertmanagers.
// It shows only the scheme and host of a default Alertmanager.
func (n *Notifier) HealthCheck() func(context.Context) error {
	reachable := time.Now()
	return func(ctx context.Context) error {
		if failing := n.failingEndpoints(); failing > 0 {
			return health.AsWarning(fmt.Errorf(
				"sending notifications to %d Alertmanager(s) is failing; see the log for the cause", failing))
		}
		if time.Since(reachable) < probeInterval {
			return nil
		}
		if err := n.probe(ctx); err != nil {
			return health.AsWarning(err)
		}
		reachable = time.Now()
		return nil
	}
}

// failingEndpoints returns the number of Alertmanagers that have queued notifications and whose
// last request failed.
func (n *Notifier) failingEndpoints() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	failing := map[*endpoint]bool{}
	for k, q := range n.queues {
		if q.failing {
			failing[k.endpoint] = true
		}
	}
	return len(failing)
}

// probe checks that each default Alertmanager is reachable by sending it an empty list of alerts.
// This detects an outage before an alert fires. An Alertmanager that rejects the request still
// counts as reachable, because a multi-tenant Alertmanager may not know the tenant ID that probe
// uses.
func (n *Notifier) probe(ctx context.Context) error {
	var errs []error
	for _, u := range n.defaults {
		p := newEndpoint(u, "")
		if err := n.post(ctx, queueKey{tenant.Anonymous, p}, nil); errors.Is(err, errUnreachable) {
			errs = append(errs, fmt.Errorf("%s: %w", origin(u), err))
		}
		p.close()
	}
	return errors.Join(errs...)
}
