package manifest

// SeriesExpiry records the progress of retention by selector in one block. The zero value means that no
// retention rule has expired the whole time range of the block.
type SeriesExpiry struct {
	// Stage is the ID of the tenant.RetentionStage that describes the expired series.
	Stage uint64 `json:"stage"`
	// ExpiredFor is how long compactors have observed the block in this stage, in milliseconds. It is at
	// least 1, and stops at the tenant's limits.retention_grace_period.
	ExpiredFor int64 `json:"expired_for"`
	// Erased is true if the block is known to contain no series of the stage.
	Erased bool `json:"erased,omitempty"`
}

// Pending reports whether the block may still contain expired series.
func (e SeriesExpiry) Pending() bool { return e.Stage != 0 && !e.Erased }

// seriesExpiryOf returns the SeriesExpiry of a block that replaces the inputs.
func (c *Change) seriesExpiryOf(inputs []Block) SeriesExpiry {
	e := inputs[0].SeriesExpiry
	for i := range inputs {
		if inputs[i].SeriesExpiry.Stage != e.Stage {
			return SeriesExpiry{}
		}
		e.ExpiredFor = min(e.ExpiredFor, inputs[i].SeriesExpiry.ExpiredFor)
	}
	// Erased is not inherited, because a repair can restore series from older blocks.
	e.Erased = c.SeriesExpiry.Pending()
	return e
}
