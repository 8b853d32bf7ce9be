package distributor

import (
	"net/http"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/tenant"
)

// recordWriteStatus records whether a write request succeeded, so that write outages can be
// detected. Server errors count as failures. So does a cancellation after the body was received,
// because clients cancel requests that time out. Errors that the client caused are ignored, such as
// invalid data, an exceeded rate limit or an incomplete body.
func (r *request) recordWriteStatus(began time.Time, err error) {
	if r.tenant == nil || r.uploadFailed || r.dedup.standby {
		return
	}
	now := r.d.now()
	switch kind := errkind.Of(err); {
	case err == nil && r.tally.stored.Samples() == 0:
		// A request without stored samples does not show that writes work. For example, Prometheus
		// sends metadata every minute, and metadata needs no quorum.
	case err == nil:
		r.tenant.writeStatus.Accepted(now, r.newestTimestamp())
		r.d.uptime.Observe(now)
	case kind == errkind.Canceled || kind.HTTPStatus() >= http.StatusInternalServerError:
		r.tenant.writeStatus.Failed(began, now)
	}
}

// ObserveReady records that this distributor is currently ready to receive writes, so that
// WriteStatus can report how long the distributor has been available. The caller must call
// ObserveReady every writestatus.ObserveInterval while the process is ready.
func (d *Distributor) ObserveReady() { d.uptime.Observe(d.now()) }

// WriteStatus reports whether this distributor accepts writes. Report.Tenants is complete only if
// withTenants is true.
func (d *Distributor) WriteStatus(withTenants bool) writestatus.Report {
	now := d.now()
	report := writestatus.Report{Uptime: d.uptime.At(now), Tenants: map[string]writestatus.Tenant{}}
	for _, t := range d.tenants.All() {
		report.Add(t.id, t.writeStatus.Status(now), withTenants)
	}
	return report
}

// WriteStatusOf is like WriteStatus, for the selected tenants. It does not set Report.HasOutage.
func (d *Distributor) WriteStatusOf(selected tenant.Selection) writestatus.Report {
	now := d.now()
	report := writestatus.Report{Uptime: d.uptime.At(now), Tenants: map[string]writestatus.Tenant{}}
	for _, t := range d.tenants.All() {
		if selected.Has(t.id) {
			report.Tenants[t.id] = t.writeStatus.Status(now)
		}
	}
	return report
}
