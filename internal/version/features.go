package version

import "strconv"

// FormatLevel is the newest level of the persistent formats that this build reads and writes.
// Increase it at most once per release, when the release adds a format that the previous release
// cannot read. docs/development/compatibility.md lists the levels and the rules.
const FormatLevel = 3

// LongRangesLevel is the format level that adds rollups and retention by selector.
const LongRangesLevel = 2

// ShardsLevel is the format level that adds blocks that are split by series hash.
const ShardsLevel = 2

// AppendedLeasesLevel is the format level that adds appended lines to the files of HA leases.
const AppendedLeasesLevel = 2

// RecordLevel is the format level that adds the membership record.
const RecordLevel = 2

// AlertmanagerLevel is the format level that adds the state of the built-in Alertmanager.
const AlertmanagerLevel = 3

// PackingLevel is the format level that adds packed blocks and packed rollups.
const PackingLevel = 3

// Feature names a call or a format level that a ring member supports. The name is gossiped, so it
// must never change. Everything that 0.2.0 supports is available without a feature.
type Feature string

// AlertmanagerFeature means that a ruler can be a replica of the built-in Alertmanager.
const AlertmanagerFeature Feature = "alertmanager"

// DataHealthFeature means that a member reports data health and recently written series, and that a
// ruler records the usage in slices.
const DataHealthFeature Feature = "data-health"

// ReadStreamsFeature means that an ingester serves reads on reused streams (see package streamreuse), and
// accepts binary requests, which can ask for a digest.
const ReadStreamsFeature Feature = "read-streams"

// FormatFeature returns the feature of a member that supports the given format level.
func FormatFeature(level int) Feature { return Feature("format-" + strconv.Itoa(level)) }

// Features returns the features that a member with this build advertises in the ring.
func (b Info) Features() []Feature {
	features := []Feature{AlertmanagerFeature, DataHealthFeature, ReadStreamsFeature}
	for level := 2; level <= b.FormatLevel; level++ {
		features = append(features, FormatFeature(level))
	}
	return features
}
