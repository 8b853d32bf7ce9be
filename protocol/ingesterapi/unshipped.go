package ingesterapi

import "github.com/oklog/ulid/v2"

// Unshipped describes the data of a tenant that an ingester may not have uploaded to the bucket
// yet.
type Unshipped struct {
	// Memory is the time range of the samples that are not in a block yet. It is zero if there are
	// none.
	Memory TimeRange `json:"memory"`
	// Series is the number of in-memory series, whether or not their samples have been uploaded.
	Series uint64 `json:"series"`
	// Blocks are the blocks that exist only on the ingester's disk, sorted by time.
	Blocks []LocalBlock `json:"blocks"`
	// Corrupt lists the unreadable blocks that the ingester quarantined before any manifest listed
	// them.
	Corrupt []LocalBlock `json:"corrupt"`
}

// TimeRange is the half-open interval [MinTime, MaxTime), in milliseconds since the Unix epoch.
type TimeRange struct {
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
}

// LocalBlock is a block on an ingester's disk.
type LocalBlock struct {
	TimeRange

	ULID    ulid.ULID `json:"ulid"`
	Series  uint64    `json:"series"`
	Samples uint64    `json:"samples"`
	Bytes   int64     `json:"bytes"`
	// Reason is the cause of the quarantine if the block is corrupt.
	Reason string `json:"reason,omitempty"`
}
