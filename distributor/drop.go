package distributor

// dropSeries drops the uncached series i because of drop_series or metric_relabel_configs, and caches that verdict.
func (r *request) dropSeries(i int) {
	r.countListed(i)
	r.dispositions[i] = dropped
	if r.keys[i] != (key{}) {
		r.cache.put(r.keys[i], 0, tagDropped, r.minute)
	}
}

// countListed records that the tenant's limits drop the data of series i.
func (r *request) countListed(i int) {
	floats, histograms, exemplars := r.Batch.Start(i)
	s := &r.Batch.Series[i]
	r.listed = r.listed.plus(Counts{s.FloatsEnd - floats, s.HistogramsEnd - histograms, s.ExemplarsEnd - exemplars})
}
