package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnceRepeatsOnlyUnfinishedSteps(t *testing.T) {
	dir := t.TempDir()
	partial := filepath.Join(dir, "partial")
	_, err := once(dir, func() (int, error) {
		require.NoError(t, os.WriteFile(partial, nil, 0o600))
		return 0, errors.New("interrupted")
	})
	require.Error(t, err)

	for _, n := range []int{1, 2} {
		got, err := once(dir, func() (int, error) { return n, nil })
		require.NoError(t, err)
		require.Equal(t, 1, got)
	}
	require.NoFileExists(t, partial)
}

func TestYearResultsIgnoreOnlyTheRetentionBoundary(t *testing.T) {
	now := time.Unix(3600, 0).Add(shortRetention)
	for _, retention := range []bool{false, true} {
		for hour, boundary := range map[int]bool{0: false, 6: true, 12: true, 18: false} {
			const response = `{"data":{"result":[{"metric":{},"values":[[%d,"%d"]]}]}}`
			results := newYearResults(&yearRow{retention: retention}, now)
			require.NoError(t, results.check(fmt.Sprintf(response, hour*3600, 1), true))
			err := results.check(fmt.Sprintf(response, hour*3600, 2), true)
			require.Equal(t, retention && boundary, err == nil, "hour %d", hour)
		}
	}
}
