package version

import "strconv"

// FormatLevel is the newest level of the persistent formats that this build reads and writes.
// Increase it at most once per release, when the release adds a format that the previous release
// cannot read. docs/development/compatibility.md lists the levels and the rules.
const FormatLevel = 2

// LongRangesLevel is the format level that adds rollups and retention by selector.
const LongRangesLevel = 2

// ShardsLevel is the format level that adds blocks that are split by series hash.
const ShardsLevel = 2

// AppendedLeasesLevel is the format level that adds appended lines to the files of HA leases.
const AppendedLeasesLevel = 2

// Feature names a call or a format level that a ring member supports. The name is gossiped, so it
// must never change. Everything that 0.1.0 supports is available without a feature.
type Feature string

// QueryPieces is the feature of a member that can evaluate pieces of the queries of other members.
const QueryPieces Feature = "query-pieces"

const (
	// TenantLists means that an ingester serves the read method Tenants.
	TenantLists Feature = "tenant-lists"
	// AutoShards means that an ingester's series limits allow for automatic shuffle shards.
	AutoShards Feature = "auto-shards"
	// BorrowedJobs means that a compactor can run the jobs of other compactors.
	BorrowedJobs Feature = "borrowed-jobs"
	// HAAudit means that an ingester serves probes for series, and a distributor the findings of its HA audit.
	HAAudit Feature = "ha-audit"
	// SampleOrigins means that a distributor sends the origins of samples, and that an ingester accepts them.
	SampleOrigins Feature = "sample-origins"
)

// calls returns the features of the calls and messages that were added after 0.1.0.
func calls() []Feature {
	return []Feature{QueryPieces, TenantLists, AutoShards, BorrowedJobs, HAAudit, SampleOrigins}
}

// FormatFeature returns the feature of a member that supports the given format level.
func FormatFeature(level int) Feature { return Feature("format-" + strconv.Itoa(level)) }

// Features returns the features that a member with this build advertises in the ring.
func (b Info) Features() []Feature {
	features := calls()
	for level := 2; level <= b.FormatLevel; level++ {
		features = append(features, FormatFeature(level))
	}
	return features
}
