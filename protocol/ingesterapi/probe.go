package ingesterapi

import "github.com/prometheus/prometheus/model/labels"

// Probe is a request to check whether an ingester has a sample of a series.
type Probe struct {
	Labels labels.Labels `json:"labels"`
	// Partial also accepts series that have further labels.
	Partial bool `json:"partial,omitempty"`
	// MinTime and MaxTime are inclusive, in milliseconds since the Unix epoch.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
}
