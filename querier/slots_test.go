package querier

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/querytest"
)

// These routes read no samples, but they can use much CPU time.
func TestExpensiveRoutesWaitForSlot(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1}}
		q := newQuerier(t, querytest.EmptyRecent{TB: t}, querytest.BrokenStore{}, manifests)
		for i := range testConfig(t).MaxConcurrent {
			release, err := q.takeSlot(t.Context(), fmt.Sprint("other-", i))
			require.NoError(t, err)
			defer release()
		}

		h := q.Handler("/prometheus")
		for _, path := range []string{"format_query", "parse_query", "query_exemplars", "status/tsdb", "metadata"} {
			w := querytest.Do(t, h, http.MethodGet, path, querytest.Form("query=up"))
			require.Contains(t, w.Body.String(), "timed out in the queue", path)
		}
		// The check of a pattern parses it, so even a rejection must wait for a slot.
		selector := `{a=~"` + strings.Repeat("a{1000}", 200) + `"}`
		for _, path := range []string{"query", "series", "rules", "cardinality/label_names"} {
			w := querytest.Do(t, h, http.MethodGet, path, querytest.Form("match[]="+selector))
			require.Contains(t, w.Body.String(), "timed out in the queue", path)
		}
	})
}

// observedWriter calls onWrite before each write of the response.
type observedWriter struct {
	http.ResponseWriter

	onWrite func()
}

func (w observedWriter) Write(p []byte) (int, error) {
	w.onWrite()
	return w.ResponseWriter.Write(p)
}

func TestFederationHoldsSlotUntilResponseIsSent(t *testing.T) {
	h, _, q := newFederationHandler(t, func(*testSetup) {})
	running := 0.0
	w := observedWriter{httptest.NewRecorder(), func() { running = q.metric(t, "running_queries") }}
	r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet, "/federate?match[]=up", nil)
	h.ServeHTTP(w, r)
	require.InDelta(t, 1, running, 0)
	requireNoneRunning(t, q)
}

func TestOneTenantCannotTakeAllSlots(t *testing.T) {
	for _, slots := range []int{2, 4, 7, 16, 20} {
		faketime.Test(t, func(t *testing.T) {
			cfg := testConfig(t)
			cfg.MaxConcurrent, cfg.MemoryBytes = slots, 1<<30
			q, err := newStack(cfg, querytest.EmptyRecent{TB: t}, &tsdbExtras{t: t}, querytest.BrokenStore{},
				&querytest.Manifests{}, tenant.StaticLimits(tenant.DefaultValues()), clock, nopLog)
			require.NoError(t, err)

			pools := map[string]func(context.Context, string) (func(), error){
				"regular": q.takeSlot,
				"large":   q.takeLargeSlot,
				"bucket": func(ctx context.Context, id string) (func(), error) {
					query := q.NewQuery(engine.Options{})
					return query.Release, query.AdmitBucketRead(ctx, id)
				},
			}
			for name, take := range pools {
				var releases []func()
				try := func(id string) bool {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					release, err := take(ctx, id)
					releases = append(releases, release)
					return err == nil
				}
				for try("greedy") {
					continue
				}
				require.True(t, try("other"), "%s slots of %d", name, slots)
				for _, release := range releases {
					release()
				}
			}
		})
	}
}

// longHelp returns metadata whose JSON form has 12 MB.
type longHelp struct{ *tsdbExtras }

func (longHelp) Metadata(context.Context, string, string) (all []ingesterapi.Metadata, _ error) {
	for i := range 2000 {
		all = append(all, ingesterapi.Metadata{Family: fmt.Sprint("m", i), Help: strings.Repeat("<", 1024)})
	}
	return all, nil
}

func TestMetadataIsStreamedWithinSlot(t *testing.T) {
	q, err := newStack(testConfig(t), querytest.EmptyRecent{TB: t}, longHelp{}, querytest.BrokenStore{},
		&querytest.Manifests{}, tenant.StaticLimits(tenant.DefaultValues()), clock, nopLog)
	require.NoError(t, err)

	recorder, writes := httptest.NewRecorder(), 0
	w := observedWriter{recorder, func() {
		writes++
		require.InDelta(t, 1, q.metric(t, "running_queries"), 0)
	}}
	r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet, "/api/v1/metadata", nil)
	q.Handler("").ServeHTTP(w, r)
	require.True(t, json.Valid(recorder.Body.Bytes()))
	require.Greater(t, writes, 100)
	requireNoneRunning(t, q)
}
