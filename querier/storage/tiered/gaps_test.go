package tiered

import (
	"context"
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// failingRefresh is a manifest source whose refreshes return err, unless err is nil.
type failingRefresh struct {
	*manifest.Owner

	err error
}

func (m *failingRefresh) Refresh(ctx context.Context, id string) (*manifest.Manifest, error) {
	if m.err != nil {
		return nil, m.err
	}
	return m.Owner.Refresh(ctx, id)
}

// newUnannouncedLoss returns a Storage whose cached manifest lacks a lost range in the last hour. Only the
// response of the ingesters shows that a newer manifest exists.
func newUnannouncedLoss(t *testing.T) (*Storage, *failingRefresh) {
	t.Helper()
	b := bucket.NewInMemory()
	writer := manifest.NewOwner(b, clock, nopLog, nil)
	source := &failingRefresh{Owner: manifest.NewOwner(b, clock, nopLog, nil)}
	require.NoError(t, writer.RecordLostRange(t.Context(), tenantID,
		manifest.LostRange{MinTime: 1, MaxTime: 2, Reason: "an unrelated loss"}))
	_, err := source.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.NoError(t, writer.RecordLostRange(t.Context(), tenantID,
		manifest.LostRange{MinTime: now.UnixMilli() - hour, MaxTime: now.UnixMilli(), Reason: "the WAL was corrupt"}))

	recent := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{NewestVersion: writer.NewestVersion(tenantID)}, nil
		},
	}
	return newStorage(t, recent, querytest.BrokenStore{}, source), source
}

// An ingester serves reads as soon as it has recorded a loss. Its response can arrive before its announcement.
func TestFirstReadReportsUnannouncedLoss(t *testing.T) {
	outage := errkind.New(errkind.Unavailable, "connection refused")
	for name, c := range map[string]struct {
		mint       int64
		refreshErr error
		want       string
	}{
		"recent range":           {defaultCut, nil, "the WAL was corrupt"},
		"long range":             {defaultCut - hour, nil, "the WAL was corrupt"},
		"recent range in outage": {defaultCut, outage, "could not read the newest list"},
		"long range in outage":   {defaultCut - hour, outage, "could not read the newest list"},
	} {
		for _, caller := range []Caller{{}, {CarriesWarnings: true}, {AcceptsGaps: true}} {
			t.Run(fmt.Sprintf("%s/warnings=%t/gaps=%t", name, caller.CarriesWarnings, caller.AcceptsGaps),
				func(t *testing.T) {
					s, source := newUnannouncedLoss(t)
					source.err = c.refreshErr
					ctx, attempt := tenantContext(t, tenantID), &Attempt{Caller: caller}
					q := s.NewQuerier(c.mint, now.UnixMilli(), unlimited{}, true)
					defer func() { require.NoError(t, q.Close()) }()
					_, err := q.Plan(ctx, attempt)
					require.NoError(t, err)
					require.True(t, q.HasWarnings(), "the result cache must not hide the gap")

					err = q.SelectChunks(ctx, false, nil, matchAll).Err()
					require.Equal(t, caller == Caller{}, err != nil, "error: %v", err)
					require.Len(t, attempt.Gaps, 1)
					require.ErrorContains(t, attempt.Gaps.AsErrors()[0], c.want)
				})
		}
	}
}

func TestUnannouncedLossOutsideRangeIsNoGap(t *testing.T) {
	s, _ := newUnannouncedLoss(t)
	require.NoError(t, selectError(t, s, defaultCut, defaultCut+hour))
}

func TestUnknownDeletionsCountAsRejectedRead(t *testing.T) {
	source := &querytest.Manifests{Err: errkind.New(errkind.Unavailable, "connection refused")}
	s := newStorage(t, &querytest.Recent{TB: t}, querytest.BrokenStore{}, source)
	_, err := s.Deletions(t.Context(), tenantID, 0, 0)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.InDelta(t, 1, testutil.ToFloat64(s.metrics.incomplete.WithLabelValues(gapRejected)), 0)
}

func TestReadReportsLostManifest(t *testing.T) {
	b, old := bucket.NewInMemory(), manifest.LostRange{MinTime: 1, MaxTime: 2, Reason: "an unrelated loss"}
	source := manifest.NewOwner(b, clock, nopLog, nil)
	require.NoError(t, source.RecordLostRange(t.Context(), tenantID, old))
	require.NoError(t, b.Delete(t.Context(), manifest.Key(tenantID, 1)))
	require.NoError(t, manifest.NewOwner(b, clock, nopLog, nil).RecordLostRange(t.Context(), tenantID, old))
	for range 30 {
		_, err := source.Refresh(t.Context(), tenantID)
		require.NoError(t, err)
	}

	recent := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		},
	}
	s := newStorage(t, recent, querytest.BrokenStore{}, source)
	for _, mint := range []int64{defaultCut, defaultCut - hour} {
		require.ErrorContains(t, selectError(t, s, mint, now.UnixMilli()), "may be missing")
	}
	_, err := s.Deletions(t.Context(), tenantID, 0, 0)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}
