package alertmanager

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/alertmanager/state"
)

// Values of Report.Source.
const (
	SourceTenant   = "tenant"
	SourceOperator = "operator"
	SourceNone     = "none"
)

// Report describes the notifications of a tenant. Its slices are not nil.
type Report struct {
	// Source is the owner of the configuration that applies.
	Source string `json:"source"`
	// Problems lists the reasons why the tenant may miss notifications.
	Problems []string `json:"problems"`
	// Deliveries is sorted, newest first.
	Deliveries []*state.Delivery `json:"deliveries"`
}

// Report returns the delivery history and the current faults on this replica.
func (t *Tenant) Report() Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := Report{Source: SourceNone, Problems: []string{}, Deliveries: []*state.Delivery{}}
	if t.store.Config().Exists() {
		r.Source = SourceTenant
	} else if t.m.fallback.Operator {
		r.Source = SourceOperator
	}
	for _, err := range append(t.errs[:], t.storage.checkLoaded(), t.deliveryWarning()) {
		if err != nil && !slices.Contains(r.Problems, err.Error()) {
			r.Problems = append(r.Problems, err.Error())
		}
	}
	for _, d := range t.store.History.All() {
		r.Deliveries = append(r.Deliveries, d)
	}
	slices.SortFunc(r.Deliveries, func(a, b *state.Delivery) int {
		return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Integration, b.Integration))
	})
	return r
}
