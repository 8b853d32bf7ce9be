package inflight

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/admission"
)

// sender identifies the two parties that a request is charged to. A share per client alone would grow with
// the credentials of a tenant. A share per tenant alone would grow with the tenants of a credential.
type sender struct{ client, tenant string }

// budget divides one limit among senders.
//
// One client may hold half of it. The clients of one tenant may hold five eighths, so that a read-only
// credential cannot block the writes of its tenant. One eighth is reserved for senders that hold little,
// so that two greedy senders cannot exclude all others.
type budget struct{ byClient, byTenant *admission.Semaphore }

// sharesText describes the shares of a budget in error messages.
const sharesText = "one client may use half of that, and one tenant five eighths"

func newBudget(capacity int64, held prometheus.Gauge) budget {
	eighth := capacity / 8
	return budget{
		byClient: admission.New(admission.Config{
			Capacity: capacity, TenantCapacity: capacity / 2, Reserve: eighth, Held: held,
		}),
		byTenant: admission.New(admission.Config{
			Capacity: capacity, TenantCapacity: capacity/2 + eighth, Reserve: eighth,
		}),
	}
}

// usage is the part of a budget that a sender's client, its tenant and all senders hold.
type usage struct{ client, tenant, total int64 }

func (u usage) String() string {
	return fmt.Sprintf("this client uses %d, its tenant %d, and all clients %d", u.client, u.tenant, u.total)
}

func (b budget) usage(s sender) (u usage) {
	u.client, u.total = b.byClient.Usage(s.client)
	u.tenant, _ = b.byTenant.Usage(s.tenant)
	return u
}

// lease is the part of a budget that one request holds. It must not be copied after tryGrow.
type lease struct{ client, tenant admission.Lease }

func (b budget) newLease(s sender) lease {
	return lease{client: b.byClient.NewLease(s.client), tenant: b.byTenant.NewLease(s.tenant)}
}

func (l *lease) held() int64 { return l.client.Held() }

// tryGrow adds n to the lease if both shares permit it.
func (l *lease) tryGrow(n int64) bool {
	if !l.client.TryGrow(n) {
		return false
	}
	if !l.tenant.TryGrow(n) {
		l.client.Shrink(n)
		return false
	}
	return true
}

func (l *lease) release() {
	l.tenant.Release()
	l.client.Release()
}
