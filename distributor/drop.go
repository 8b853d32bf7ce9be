package distributor

import "github.com/duramendb/duramen/tenant"

// dropList returns the selectors of the series that the request must not store, or nil.
//
// Rule results are never dropped. A selector such as {env="dev"} would otherwise also remove the state
// of alerts, and an unwanted recording rule can be deleted instead.
func (r *request) dropList() *tenant.DropList {
	if r.fromRules {
		return nil
	}
	return r.d.limits.DropSeries(r.tenant.id)
}

// dropIfListed drops the uncached series i if it matches the list, and caches that verdict. It reports
// whether the series was dropped.
//
// It runs before validation and HA deduplication, so a dropped series causes no rejection and takes no
// part in the election of a leader.
func (r *request) dropIfListed(i int, list *tenant.DropList) bool {
	ls, err := r.parseLabels(r.Labels[i])
	if err != nil || !list.DropsSeries(ls) { // Validation reports the error.
		return false
	}
	r.countListed(i)
	r.dispositions[i] = dropped
	if r.keys[i] != (key{}) {
		r.cache.put(r.keys[i], 0, tagDropped, r.minute)
	}
	return true
}

// countListed records that the data of series i is dropped because of the limit drop_series.
func (r *request) countListed(i int) {
	floats, histograms, exemplars := r.Batch.Start(i)
	s := &r.Batch.Series[i]
	r.listed = r.listed.plus(Counts{s.FloatsEnd - floats, s.HistogramsEnd - histograms, s.ExemplarsEnd - exemplars})
}
