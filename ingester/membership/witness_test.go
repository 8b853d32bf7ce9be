package membership

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWitnessIgnoresDelayedRequest(t *testing.T) {
	d := activeDisk(t)
	swap := func(expected, run string) string {
		response, err := d.serveWitness(t.Context(), witnessRequest{
			Witness: d.dir.StorageID(), Disk: "peer", Expected: &expected, Run: run,
		})
		require.NoError(t, err)
		require.Equal(t, d.Record(), response.Record)
		return response.Run
	}
	require.Equal(t, "second", swap("first", "second"))
	require.Equal(t, "second", swap("first", "delayed"))

	require.NoError(t, d.ReportLoss("test"))
	unknown := swap("second", "delayed")
	require.NotContains(t, []string{"second", "delayed"}, unknown)
	require.Equal(t, "third", swap(unknown, "third"))
	require.NoError(t, d.ReportLoss("test"))
	require.NotEqual(t, "delayed", swap(unknown, "delayed"))

	_, err := d.serveWitness(t.Context(), witnessRequest{Witness: "replaced"})
	require.ErrorContains(t, err, "another disk")
}
