package ingester

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCompactionKeepsAcknowledgedSamplesBeforeEpoch(t *testing.T) {
	f := newFixture(t)
	acknowledged := f.push(new(batch).floats(named("x"), 1, -5, 10)).Floats
	acknowledged += f.push(new(batch).floats(named("x"), 1, -1, 0)).Floats
	require.GreaterOrEqual(t, acknowledged, 3)

	_, err := f.openInstance().compactor.compact(t.Context(), 10)
	require.NoError(t, err)
	require.Len(t, f.read()[named("x").String()], acknowledged)
}
