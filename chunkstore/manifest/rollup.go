package manifest

import (
	"github.com/oklog/ulid/v2"
)

// Rollup describes a summary of one week of a tenant's samples. Package rollup defines its contents.
// A rollup is derived data: it can always be rebuilt from the blocks.
type Rollup struct {
	ULID ulid.ULID `json:"ulid"`
	// MinTime and MaxTime are the half-open time range of the week, in milliseconds since the Unix epoch.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Interval is the length of the intervals that the rollup summarizes, in milliseconds.
	Interval int64 `json:"interval"`
	// Blocks are the blocks from which the rollup was built. The manifest lists all of them. A query
	// may read a day from the rollup only if no other block overlaps that day.
	Blocks []ulid.ULID `json:"blocks"`
	Series uint64      `json:"series"`
	// Samples is the number of samples that the rollup summarizes.
	Samples uint64 `json:"samples"`
	Chunks  uint64 `json:"chunks"`
	// SizeBytes is the total size of the chunk files.
	SizeBytes int64 `json:"size_bytes"`
	// SeriesIndexBytes and DirectoryBytes have the same meaning as in Block, but are never 0.
	SeriesIndexBytes int64 `json:"sidecar_bytes"`
	DirectoryBytes   int64 `json:"directory_bytes"`
	// AddedAt is when the rollup was added to the manifest, in milliseconds since the Unix epoch.
	AddedAt int64 `json:"added_at"`
}
