package ingesterapi

import "github.com/oklog/ulid/v2"

// Unshipped is what an ingester holds of a tenant and the bucket is not known to have. Ranges are half-open, in milliseconds
// since the Unix epoch.
type Unshipped struct {
	// Memory bounds the samples that are in no block yet; both are 0 when there are none.
	Memory TimeRange `json:"memory"`
	// Series are those in memory, be their samples shipped or not.
	Series uint64 `json:"series"`
	// Blocks are on the ingester's disk only, by time.
	Blocks []LocalBlock `json:"blocks"`
	// Damaged are blocks that it could not read and has set aside, while they were in no manifest.
	Damaged []LocalBlock `json:"damaged"`
}

// TimeRange is half-open, in milliseconds since the Unix epoch.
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
	// Reason is why it was set aside.
	Reason string `json:"reason,omitempty"`
}
