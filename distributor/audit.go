package distributor

import (
	"time"

	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
)

// standbyAudit passes a sample of the dropped series of one request to the HA auditor.
type standbyAudit struct {
	r   *resolver
	now time.Time

	standby *haaudit.Standby // nil if the current replica is not audited
	filter  haaudit.Filter
}

// begin selects the replica of the following series.
func (a *standbyAudit) begin(b *hapair.Batch) {
	a.standby = nil
	if auditor := a.r.d.opts.HAAuditor; auditor != nil && b.At(b.MinTime) == hapair.Duplicate {
		if a.standby = auditor.Standby(a.r.tenant.id, b.Source, a.now); a.standby != nil {
			a.filter = a.standby.Filter(a.now)
		}
	}
}

// selects reports whether series i must be passed to observe. It is on the hot path.
func (a *standbyAudit) selects(i int) bool {
	return a.standby != nil && a.filter.Selects(a.r.keys[i].lo)
}

// observe records the last sample of series i.
func (a *standbyAudit) observe(i int) error {
	r := a.r
	floats, histograms, _ := r.Batch.Start(i)
	var t int64
	switch s := &r.Batch.Series[i]; {
	case floats < s.FloatsEnd:
		t = r.Batch.Floats[s.FloatsEnd-1].T
	case histograms < s.HistogramsEnd:
		t = r.Batch.Histograms[s.HistogramsEnd-1].T
	default:
		return nil
	}
	if t < r.minT || t > r.maxT || a.standby.Observe(r.keys[i].lo, t, a.now) {
		return nil
	}

	lset := r.Batch.Series[i].Labels
	if lset.IsEmpty() {
		built, invalid, err := r.buildLabels(i, r.labelLimits())
		if err != nil || invalid != nil {
			return err
		}
		lset = built
	}
	a.standby.Add(r.keys[i].lo, lset, t, a.now)
	a.filter = a.standby.Filter(a.now)
	return nil
}
