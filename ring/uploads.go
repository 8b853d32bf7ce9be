package ring

import "math"

// ShippedUpTo returns the time before which all ingesters that may hold samples have uploaded them, in
// milliseconds since the Unix epoch. It returns math.MinInt64 if there is no such ingester.
func (r *Ring) ShippedUpTo() int64 {
	oldest, known := int64(math.MaxInt64), false
	for _, m := range r.Ingesters() {
		if m.HoldsData() {
			oldest, known = min(oldest, m.ShippedUpTo), true
		}
	}
	if !known {
		return math.MinInt64
	}
	return oldest
}

// StorageOrdinals maps the StorageID of each ingester to its number within its zone. Ingesters with the same
// number upload replicas of the same series.
func (r *Ring) StorageOrdinals() map[string]int {
	ordinals := map[string]int{}
	for _, m := range r.Ingesters() {
		ordinals[m.StorageID] = ordinalInZone(r.cfg, &m)
	}
	return ordinals
}
