package querier

import (
	"bytes"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

func TestLostRangesCauseWarning(t *testing.T) {
	pts := querytest.Points(defaultCut-9*hour, defaultCut, hour/60)
	b := querytest.BlockOf(querytest.BlockID(1), pts)
	m := &manifest.Manifest{Version: 1, Blocks: []manifest.Block{b}, Lost: []manifest.LostRange{{
		MinTime: defaultCut - 4*hour, MaxTime: defaultCut - 2*hour, Reason: "block 01ABC was corrupt",
	}}}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		},
	}
	var log bytes.Buffer
	q, err := newStack(testConfig(t), rec, nil, &querytest.Store{
		TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: pts},
	}, &querytest.Manifests{Latest: m}, noLimits, clock, slog.New(slog.NewTextHandler(&log, nil)))
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	const warning = `"samples from 2026-02-28T21:00:00Z to 2026-02-28T23:00:00Z may be missing because of data loss: ` +
		`block 01ABC was corrupt"`
	wantWarnings := 0
	for _, c := range []struct {
		path  string
		form  []string
		warns bool
	}{
		{"query", []string{"query=m", "time=" + querytest.Ago(14*time.Hour)}, true},
		{"query", []string{"query=m", "time=" + querytest.Ago(16*time.Hour)}, false},
		// The lookback reaches the lost range.
		{"query", []string{"query=m", "time=" + querytest.Ago(13*time.Hour-time.Second)}, true},
		{"query", []string{"query=m", "time=" + querytest.Ago(12*time.Hour)}, false},
		{
			"query_range", []string{
				"query=m", "start=" + querytest.Ago(20*time.Hour), "end=" + querytest.Ago(0), "step=600",
			}, true,
		},
		{
			"query_range", []string{
				"query=m", "start=" + querytest.Ago(12*time.Hour), "end=" + querytest.Ago(0), "step=600",
			}, false,
		},
		{"series", []string{"match[]=m"}, true},
		{"series", []string{"match[]=m", "start=" + querytest.Ago(12*time.Hour)}, false},
		{"labels", nil, true},
		{"labels", []string{"start=" + querytest.Ago(12*time.Hour)}, false},
		{"label/i/values", nil, true},
	} {
		w := querytest.Do(t, h, http.MethodGet, c.path, querytest.Form(c.form...))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
		if c.warns {
			wantWarnings++
			require.Contains(t, w.Body.String(), `"warnings":[`+warning+`]`, c)
		} else {
			require.NotContains(t, w.Body.String(), "warnings", c)
		}
		require.InDelta(t, wantWarnings, q.metric(t, "lost_range_warnings_total"), 0)
	}
	w := read(t, h, readRequest(t, nil, readQuery(0, now.UnixMilli(), matchAll)))
	require.Equal(t, http.StatusServiceUnavailable, w.Code)
	require.Contains(t, log.String(), "block 01ABC was corrupt", "remote read must log the warning")
}

// A querier that could never read the manifest knows neither the deletions nor the lost ranges.
func TestUnknownManifestIsGap(t *testing.T) {
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.Points(now.UnixMilli()-hour, now.UnixMilli(), hour/60)},
				ingesterapi.Coverage{}, nil
		},
	}
	unavailable := &querytest.Manifests{Err: errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")}
	w := querytest.Do(t, newQuerier(t, rec, querytest.BrokenStore{}, unavailable).Handler("/prometheus"),
		http.MethodGet, "query", querytest.Form("query=count(m)"))
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	require.Contains(t, w.Body.String(), `"warnings":["deleted samples may be shown`)
	require.Contains(t, w.Body.String(), "may be missing")
	w = getFederate(t.Context(), newQuerier(t, rec, querytest.BrokenStore{}, unavailable).Federate(), nil, "m")
	require.Equal(t, http.StatusServiceUnavailable, w.Code, "federation cannot carry the warning")

	w = querytest.Do(t, newQuerier(t, rec, querytest.BrokenStore{}, unavailable).Handler("/prometheus"),
		http.MethodGet, "query_exemplars", querytest.Form("query=m"))
	require.Equal(t, http.StatusServiceUnavailable, w.Code, "the exemplars of deleted series would be shown")
	require.Contains(t, w.Body.String(), "cannot read the list of deletions")
	require.Contains(t, w.Body.String(), "no copy is in memory", "the error must name the cause")
}

// A query that reads only from ingesters must still report the lost ranges in the known manifest.
func TestLostRecentSamplesCauseWarning(t *testing.T) {
	m := &manifest.Manifest{Version: 1, Lost: []manifest.LostRange{{
		MinTime: now.UnixMilli() - 3*hour, MaxTime: now.UnixMilli() - 2*hour, Reason: "the WAL was corrupt",
	}}}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		},
	}
	manifests := &querytest.Manifests{Latest: m}
	q := newQuerier(t, rec, &querytest.Store{TB: t}, manifests)
	h := q.Handler("/prometheus")
	const warning = "because of data loss: the WAL was corrupt"
	w := querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=m", "time="+querytest.Ago(150*time.Minute)))
	require.Contains(t, w.Body.String(), warning)
	require.Zero(t, manifests.Calls, "the manifest must not be refreshed")
	w = querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=m", "time="+querytest.Ago(time.Hour)))
	require.NotContains(t, w.Body.String(), "warnings")
	w = querytest.Do(t, h, http.MethodGet, "query_range",
		querytest.Form("query=m", "start="+querytest.Ago(20*time.Hour), "end="+querytest.Ago(0), "step=600"))
	require.Contains(t, w.Body.String(), warning)
}

// If a tenant has blocks but no manifest, queries must fail instead of silently omitting the
// blocks.
func TestBlocksWithoutManifestFailQuery(t *testing.T) {
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
		},
	}
	manifests := &querytest.Manifests{Latest: &manifest.Manifest{}, UnlistedBlock: querytest.BlockID(7)}
	q := newQuerier(t, rec, &querytest.Store{TB: t}, manifests)
	h := q.Handler("/prometheus")
	old, recent := querytest.Form("query=m", "time="+querytest.Ago(20*time.Hour)), querytest.Form("query=m",
		"time="+querytest.Ago(time.Hour))

	w := querytest.Do(t, h, http.MethodGet, "query", old)
	require.Equal(t, http.StatusServiceUnavailable, w.Code, w.Body)
	require.Contains(t, w.Body.String(), "block "+querytest.BlockID(7).String()+" is in the bucket")
	require.Contains(t, w.Body.String(), "manifest.reconcile_interval")
	require.Equal(t, http.StatusOK, querytest.Do(t, h, http.MethodGet, "query", recent).Code,
		"a recent query needs no manifest")

	manifests.UnlistedBlock = ulid.ULID{}
	require.Equal(t, http.StatusOK, querytest.Do(t, h, http.MethodGet, "query", old).Code)
}
