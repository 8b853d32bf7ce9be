package origins

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/memaccount"
)

// changes records and saves a sample of an exclusive stream. It reports whether that causes a warning.
func changes(t *testing.T, h *History, ref uint64, at int64, stream uint64) bool {
	t.Helper()
	f := h.Record(ref, at, ingesterapi.NewOrigin(stream, 0).AsExclusive(), false)
	h.EndBatch()
	require.NoError(t, h.Err())
	return f.Warning == ingesterapi.WarningMergedStreams
}

func TestStreamsSurviveCrashesWithTornRecords(t *testing.T) {
	dir := t.TempDir()
	for i, stream := range []uint64{1, 1, 2, 2, 3} {
		h := New(new(head(1)), dir, 0, nil, "a")
		require.Equal(t, i == 2 || i == 4, changes(t, h, 1, int64(i), stream), i)
		require.NoError(t, os.Truncate(filepath.Join(dir, currentFile), int64(h.journal.written)*recordBytes+5))
	}
}

func TestJournalIsBoundedAndKeepsActiveSeries(t *testing.T) {
	const batches, batchSeries = 100, 1000
	dir := t.TempDir()
	accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 30},
		slog.New(slog.DiscardHandler), nil)
	h := New(new(head(1)), dir, 0, nil, "a")
	for batch := range uint64(batches) {
		for i := range uint64(batchSeries) {
			h.journal.swap(batch*batchSeries+i, 1)
		}
		require.False(t, changes(t, h, 1, int64(batch), 1))
	}

	h = New(new(head(1)), dir, batches, accounts, "a")
	entries := int(accounts.Usage("a")["audits"] / journalEntryBytes)
	require.Greater(t, entries, minGenerationRecords)
	require.Less(t, entries, 2*(minGenerationRecords+batchSeries))
	require.True(t, changes(t, h, 1, batches+1, 2))
}

func TestRetryRepeatsTheWarningAndKeepsTheStream(t *testing.T) {
	dir, first := t.TempDir(), ingesterapi.NewOrigin(1, 0).AsExclusive()
	h := New(new(head(1)), dir, 0, nil, "a")
	require.False(t, changes(t, h, 1, 1, 1))
	require.True(t, changes(t, h, 1, 2, 2))
	require.True(t, changes(t, h, 1, 2, 2))
	require.Zero(t, h.Record(1, 1, first, true))
	h.EndBatch()

	h = New(new(head(1)), dir, 2, nil, "a")
	require.Equal(t, ingesterapi.WarningUnverifiedRetry, h.Record(1, 2, first, true).Warning)
	require.False(t, changes(t, h, 1, 3, 2))
}

func TestJournalOfALargeImportShrinksWithTheHead(t *testing.T) {
	const series = 100_000
	j := journal{dir: t.TempDir()}
	j.load()
	for hash := range uint64(series) {
		j.swap(hash, 1)
	}
	j.save(series, 0)
	require.Len(t, j.current, series)

	j.save(0, 0)
	j.load()
	require.NoError(t, j.err)
	require.Zero(t, j.excessBytes(0))
}
