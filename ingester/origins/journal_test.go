package origins

import (
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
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
			h.journal.put(batch*batchSeries+i, source{stream: 1})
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
		j.put(hash, source{stream: 1})
	}
	j.save(series, 0)
	require.Len(t, j.current, series)

	j.save(0, 0)
	j.load()
	require.NoError(t, j.err)
	require.Zero(t, j.excessBytes(0))
}

func TestChangesOfOneSeriesDoNotDisplaceOthers(t *testing.T) {
	dir := t.TempDir()
	h := New(new(head(2)), dir, 0, nil, "a")
	require.False(t, changes(t, h, 1, 1, 1))
	for i := range int64(2*minGenerationRecords + 10) {
		changes(t, h, 2, i, uint64(i%2))
	}
	h = New(new(head(2)), dir, 0, nil, "a")
	require.Less(t, h.journal.written, 20)
	require.True(t, changes(t, h, 1, 2, 2))
}

func TestCorruptRecordIsReportedAndReplaced(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, currentFile), make([]byte, 3*recordBytes), 0o600))
	h := New(new(head(1)), dir, 0, nil, "a")
	require.ErrorContains(t, h.Err(), "corrupt")
	require.False(t, changes(t, h, 1, 1, 1))
	require.NoError(t, New(new(head(1)), dir, 0, nil, "a").Err())
}

func TestRestartsDoNotChangeTheWarnings(t *testing.T) {
	r, dir, steady := rand.New(rand.NewPCG(1, 0)), t.TempDir(), New(new(head(1)), t.TempDir(), 0, nil, "a")
	var now int64
	for range 2000 {
		o := ingesterapi.NewOrigin(r.Uint64N(5), 0)
		if r.IntN(20) == 0 {
			o = o.AsExclusive()
		}
		restarted := New(new(head(1)), dir, now, nil, "a")
		now += 1 << r.IntN(28)
		require.Equal(t, steady.Record(1, now, o, false), restarted.Record(1, now, o, false))
		restarted.EndBatch()
	}
}
