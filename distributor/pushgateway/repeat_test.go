package pushgateway

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

// TestRepetitionIncludesNewerSamples covers the sample of a failed push, which only one replica has.
func TestRepetitionIncludesNewerSamples(t *testing.T) {
	stored := []sample{
		{Labels: labels.FromStrings(labels.MetricName, pushTimeMetric, groupLabel, "job/a"), T: 60_000, V: 1},
		{Labels: labels.FromStrings(labels.MetricName, "x", groupLabel, "job/a"), T: 130_000, V: 2},
	}
	require.Equal(t, stored, repetition(stored, 120_000, 0, nil))
}
