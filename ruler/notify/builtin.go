package notify

import (
	"context"
	"net/url"
)

// maxBuiltInBytes limits a batch for the built-in Alertmanager, so that it fits into a request between rulers.
const maxBuiltInBytes = 4 * maxBatchBytes

// UseBuiltIn sends the alerts of tenants without Alertmanager URLs to post, as a JSON list. An error of post
// causes a retry. UseBuiltIn must be called before Notify.
func (n *Notifier) UseBuiltIn(post func(ctx context.Context, tenantID string, alerts []byte) error) {
	u := &url.URL{Scheme: "duramen", Host: "built-in"}
	p := newEndpoint(u, "")
	p.builtIn = func(ctx context.Context, tenantID, alerts string) error {
		if len(alerts) > maxBuiltInBytes {
			return errTooLarge
		}
		return post(ctx, tenantID, []byte(alerts))
	}
	s := &target{url: u, endpoints: []*endpoint{p}, resolved: make(chan struct{})}
	close(s.resolved)
	n.targets[u.String()], n.builtIn = s, []*url.URL{u}
}

// dropReason keeps the drops of the built-in Alertmanager from raising the alert about external ones.
func (p *endpoint) dropReason(reason string) string {
	if p.builtIn != nil {
		return droppedBuiltIn
	}
	return reason
}
