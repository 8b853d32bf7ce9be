package ingesterapi

// Origin identifies the data point from which a sample was converted. It holds fingerprints of the properties
// that labels and timestamps cannot express. It is 0 if the conversion loses nothing, as in remote write.
// See docs/concepts/write-path.md#retries-and-collisions.
type Origin uint64

// The high half of an Origin is the stream, which starts with these flags. The low half is the instant.
const (
	originPresent   Origin = 1 << 63
	originExclusive Origin = 1 << 62
)

// NewOrigin returns the origin of a point. stream is a hash of the point's identity in its protocol. instant
// distinguishes the points of a stream within one millisecond, and is 0 if they need no distinction. All
// distributors must compute the same arguments for a point, also after an upgrade.
func NewOrigin(stream, instant uint64) Origin {
	return originPresent | Origin(MixHashes(stream)>>34<<32|MixHashes(instant)>>32)
}

// AsExclusive returns o with a mark that no other stream may continue its series.
func (o Origin) AsExclusive() Origin { return o | originExclusive }

// IsExclusive reports whether o has the mark of AsExclusive.
func (o Origin) IsExclusive() bool { return o&originExclusive != 0 }

// Stream returns the fingerprint of the stream. It is 0 only if o is 0.
func (o Origin) Stream() uint32 { return uint32(o >> 32) }

// Instant returns the fingerprint of the instant, which is 0 for the instant 0.
func (o Origin) Instant() uint32 { return uint32(o) }

// MixHashes combines values into a hash that depends on their order. It returns 0 if all values are 0.
func MixHashes(values ...uint64) (h uint64) {
	const multiplier = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio
	for _, v := range values {
		h = (h ^ v) * multiplier
		h = (h ^ h>>32) * multiplier
	}
	return h
}

// Warning reports a finding about the origins of a series. It does not change the outcome of any sample.
type Warning struct {
	// Series is the index of the series in Batch.Series.
	Series int
	Reason string
}

// These are the values of Warning.Reason. They are also values of a metric label.
const (
	// WarningMergedStreams means that several streams write the series.
	WarningMergedStreams = "merged_streams"
	// WarningUnverifiedRetry means that a sample equals a stored sample, but their origins cannot be compared.
	WarningUnverifiedRetry = "unverified_retry"
)

// AddWarning appends w to list, unless the list has a warning with its reason. One example suffices for a request.
func AddWarning(list []Warning, w Warning) []Warning {
	for _, other := range list {
		if other.Reason == w.Reason {
			return list
		}
	}
	return append(list, w)
}
