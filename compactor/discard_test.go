package compactor

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/reconcile"
)

func TestRebuildIgnoresWithdrawnRewrite(t *testing.T) {
	for name, request := range map[string]func(w *rulesFixture) (withdraw func()){
		"rule": func(w *rulesFixture) func() {
			w.setRules(oneHost, 0)
			return func() { w.setRules("", 0) }
		},
		"deletion": func(w *rulesFixture) func() {
			_, err := w.owner.Delete(w.t.Context(), "acme", manifest.Deletion{
				Selectors: []string{`{instance="host-001"}`}, MaxTime: time.Now().UnixMilli(),
			})
			require.NoError(w.t, err)
			id := w.manifest("acme").Deletions[0].ID
			return func() { require.NoError(w.t, w.owner.CancelDeletion(w.t.Context(), "acme", id)) }
		},
	} {
		for _, crash := range []error{nil, errors.New("crash before the swap")} {
			t.Run(fmt.Sprint(name, ", ", crash), func(t *testing.T) {
				testRules(t, func(t *testing.T, w *rulesFixture) { testWithdrawnRewrite(t, w, request(w), crash) })
			})
		}
	}
}

func testWithdrawnRewrite(t *testing.T, w *rulesFixture, withdraw func(), crash error) {
	outputs := make(chan ulid.ULID, 1)
	w.runner.merge = func(ctx context.Context, id string, j merge.Job, p *merge.Progress) (*merge.Result, error) {
		res, err := w.runner.mergeBlocks(ctx, id, j, p)
		withdraw()
		outputs <- j.ULID
		return res, errors.Join(err, crash)
	}
	w.start()
	require.Equal(t, 5, w.seriesAfter(14))
	require.Len(t, outputs, 1)

	r, err := reconcile.Rebuild(t.Context(), w.bkt, w.owner, "acme", reconcile.RebuildOptions{Force: true})
	require.NoError(t, err)
	require.Len(t, r.Manifest.Blocks, 1)
	require.EqualValues(t, 5, r.Manifest.Blocks[0].Series)
	_, err = block.FetchMeta(t.Context(), w.bkt, "acme", <-outputs)
	require.Equal(t, crash == nil, errors.Is(err, block.ErrNoMeta), "only a rejected output is deleted at once")
}
