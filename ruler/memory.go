package ruler

import (
	"errors"
	"iter"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// These sizes are in bytes, and exclude the text of labels. TestChargesCoverLiveHeap checks them.
const (
	alertOverhead  = 350 // an alert and its two series
	alertSlotBytes = 40  // an entry in a rule's map of alerts, which never shrinks
	seriesOverhead = 40
	sampleOverhead = 100

	// workingCopies is the memory of an evaluation as a multiple of the results that it keeps.
	workingCopies = 2

	// The last error of a rule is cut to maxErrorBytes, or to shortErrorBytes if the account is full.
	shortErrorBytes, maxErrorBytes = 300, 8000
)

// resolvedRetention is how long Prometheus keeps a resolved alert in order to resend it.
const resolvedRetention = 15 * time.Minute

var errNewAlertsDropped = errors.New("only the existing alerts were evaluated")

// Hold implements templates.Memory.
func (e *evaluation) Hold(n int64) error {
	return e.scratch.Reserve(e.inputBytes+n, workingCopies*e.results.kept.Bytes())
}

// Admit implements templates.Memory. It charges the alerts that the rule will have after the evaluation.
func (e *evaluation) Admit(alerts iter.Seq2[labels.Labels, labels.Labels]) error {
	rule := e.rule.(*rules.AlertingRule)
	var total int64
	remaining := map[uint64]int64{} // the alerts that stay even if the expression omits them
	rule.ForEachActiveAlert(func(a *rules.Alert) {
		expired := !a.ResolvedAt.IsZero() && e.evalTime.Sub(a.ResolvedAt) > resolvedRetention
		if a.State != rules.StatePending && !expired {
			size := alertBytes(rule, a.Labels, a.Annotations)
			remaining[a.Labels.Hash()] = size
			total += size
		}
	})

	n, capacity := len(remaining), e.accounts.Capacity(e.tenant, memaccount.Alerts)
	for lset, annotations := range alerts {
		hash := lset.Hash()
		if remaining[hash] == 0 {
			n++
		}
		total += alertBytes(rule, lset, annotations) - remaining[hash]
		delete(remaining, hash)
		if total > max(capacity, e.results.kept.Bytes()) {
			break // The reservation fails.
		}
	}
	return e.reserve(total + alertSlotBytes*int64(max(n, e.results.peakAlerts)))
}

func alertBytes(rule rules.Rule, lset, annotations labels.Labels) int64 {
	// Prometheus allocates the labels of each series with room for the rule's labels.
	return alertOverhead + rulememory.HeapBytes(3*lset.ByteSize()+2*rule.Labels().ByteSize()+annotations.ByteSize())
}

// admitSeries charges the series that a recording rule builds from the result of its query.
func (e *evaluation) admitSeries(result promql.Vector) error {
	rule := e.rule
	added := rule.Labels().ByteSize() + uint64(len(rule.Name()))
	var total int64
	for i := range result {
		total += seriesOverhead + rulememory.HeapBytes(result[i].Metric.ByteSize()+added)
	}
	return e.reserve(total)
}

// reserve charges n bytes of results, and the working memory for building and writing them.
func (e *evaluation) reserve(n int64) error {
	e.scratch.Shrink(0) // The results replace the outputs of the templates.
	if kept := &e.results.kept; n > kept.Bytes() {
		if err := kept.Resize(withSlack(n)); err != nil {
			return errkind.Wrap(errkind.Unprocessable, err) // A retry would delay dependent rules in vain.
		}
	}
	e.reserved = n
	working := workingCopies*n + e.inputBytes
	return e.scratch.Reserve(working, working)
}

// withSlack adds room for small changes, such as a longer value in an annotation.
func withSlack(n int64) int64 { return n + n/16 }

// settle sets the rule's charge to the results that the evaluation has left.
func (e *evaluation) settle() {
	e.scratch.Shrink(0)
	state := e.results
	n := state.seriesBytes
	if rule, ok := e.rule.(*rules.AlertingRule); ok {
		n = max(n, e.trimAlerts(rule))
	}
	state.kept.Force(max(n, min(state.kept.Bytes(), withSlack(n))))
}

// trimAlerts frees the memory that the rule's alerts do not need, and returns their size.
func (e *evaluation) trimAlerts(rule *rules.AlertingRule) int64 {
	state, count := e.results, rule.ActiveAlertsCount()
	state.peakAlerts = max(state.peakAlerts, count)
	total := alertSlotBytes * int64(state.peakAlerts)
	dropResolved := count > 0 && e.memoryIsScarce()
	rule.ForEachActiveAlert(func(alert *rules.Alert) {
		alert.Labels = alert.Labels.Copy() // The original has room for the labels that the rule has replaced.
		total += alertBytes(rule, alert.Labels, alert.Annotations)

		// If a label contains the sample value, every evaluation resolves an alert.
		sent := e.suppressNotify || !alert.LastSentAt.Before(alert.ResolvedAt)
		if dropResolved && sent && !alert.ResolvedAt.IsZero() {
			alert.ResolvedAt = time.Unix(0, 0) // The next evaluation removes the alert.
		}
	})
	return total
}

// memoryIsScarce reports whether the tenant's results use more than half of the memory that they can get.
// Resolved alerts and unwritten samples must then leave the rest to new alerts.
func (e *evaluation) memoryIsScarce() bool {
	return e.accounts.Available(e.tenant, memaccount.Alerts) < rulememory.AlertBytes(e.accounts, e.tenant)
}

// chargeUnwritten charges the buffered samples, and reports whether the rule may keep them.
func (e *evaluation) chargeUnwritten() bool {
	state := e.results
	var n int64
	for _, b := range state.unwritten {
		n += vectorBytes(b.samples) + int64(len(b.samples))*rulememory.HeapBytes(e.rule.Labels().ByteSize())
	}
	return (n <= state.buffered.Bytes() || !e.memoryIsScarce()) && state.buffered.Resize(n) == nil
}

func vectorBytes(v promql.Vector) (n int64) {
	for i := range v {
		n += sampleOverhead + rulememory.HeapBytes(v[i].Metric.ByteSize())
		if v[i].H != nil {
			n += int64(v[i].H.Size())
		}
	}
	return n
}

// keepError returns the error to keep as the rule's last error. The error of a query can quote labels
// of any size.
func (e *evaluation) keepError(err error) error {
	charge := &e.results.lastError
	if err == nil || len(err.Error()) <= shortErrorBytes || errors.Is(err, errIncomplete) {
		charge.Release()
		return err
	}
	text := err.Error()
	n := min(len(text), maxErrorBytes)
	if charge.Resize(rulememory.HeapBytes(n)) != nil {
		n = shortErrorBytes
	}
	if n < len(text) {
		text = strings.ToValidUTF8(text[:n], "") + "..."
	}
	return errkind.New(errkind.Of(err), "%s", text)
}

// newResults returns empty results that are charged to the tenant's account.
func newResults(accounts *memaccount.Accounts, tenantID string) results {
	empty := accounts.NewCharge(tenantID, memaccount.Alerts)
	return results{kept: empty, buffered: empty, lastError: empty}
}

// release returns the memory of a removed rule to the account.
func (r *results) release() {
	r.kept.Release()
	r.buffered.Release()
	r.lastError.Release()
}
