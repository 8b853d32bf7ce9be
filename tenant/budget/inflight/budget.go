package inflight

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/tenant/budget/admission"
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

// shares returns the two shares that the requests of a sender count against.
func (b budget) shares(s sender) admission.Shares {
	return admission.Shares{b.byClient.Share(s.client), b.byTenant.Share(s.tenant)}
}

func (b budget) usage(s sender) (u usage) {
	u.client, u.total = b.byClient.Share(s.client).Usage()
	u.tenant, _ = b.byTenant.Share(s.tenant).Usage()
	return u
}
