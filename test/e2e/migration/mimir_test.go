package migration

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// localBlock is a block directory on the local disk and its decoded meta.json.
type localBlock struct {
	dir, id string
	meta    map[string]any
}

// createBlocks uses promtool to create blocks of the given series in dir. It returns the blocks in
// time order.
func createBlocks(t *testing.T, dir string, series []seriesSource) (found []localBlock) {
	t.Helper()
	text := filepath.Join(t.TempDir(), "samples.txt")
	require.NoError(t, os.WriteFile(text, []byte(openMetrics(series)), 0o600))
	run(t, toolPath(t, "promtool"), "tsdb", "create-blocks-from", "openmetrics", text, dir)
	metas, err := filepath.Glob(filepath.Join(dir, "*", "meta.json"))
	require.NoError(t, err)
	for _, name := range metas {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		b := localBlock{dir: filepath.Dir(name), id: filepath.Base(filepath.Dir(name))}
		require.NoError(t, json.Unmarshal(data, &b.meta))
		found = append(found, b)
	}
	slices.SortFunc(found, func(a, b localBlock) int {
		return int(a.meta["minTime"].(float64) - b.meta["minTime"].(float64))
	})
	return found
}

// put copies the block into a tenant's directory. It sets the "thanos" section of meta.json and
// adds fields to the "compaction" section.
func (b localBlock) put(t *testing.T, tenantDir string, thanos, compaction map[string]any) {
	t.Helper()
	to := filepath.Join(tenantDir, b.id)
	require.NoError(t, os.CopyFS(to, os.DirFS(b.dir)))
	b.meta["thanos"] = thanos
	maps.Copy(b.meta["compaction"].(map[string]any), compaction)
	data, err := json.Marshal(b.meta)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(to, "meta.json"), data, 0o600))
}

// files returns the block's files in the format of the "thanos.files" field of meta.json.
func (b localBlock) files(t *testing.T) (files []map[string]any) {
	t.Helper()
	for _, name := range []string{"chunks/000001", "index"} {
		info, err := os.Stat(filepath.Join(b.dir, filepath.FromSlash(name)))
		require.NoError(t, err)
		files = append(files, map[string]any{"rel_path": name, "size_bytes": info.Size()})
	}
	return append(files, map[string]any{"rel_path": "meta.json"})
}

// writeMimirTenant fills a tenant's directory with the layout that the Mimir documentation
// describes. The blocks in all are the source blocks, and are marked for deletion. Each is split by
// series into two shards, and each shard has a sparse index header. The shards of the first block
// have a no-compact marker.
func writeMimirTenant(t *testing.T, tenantDir string, all []localBlock) {
	t.Helper()
	halves := [2][]seriesSource{}
	for i, s := range sources() {
		halves[i%2] = append(halves[i%2], s)
	}
	for i, half := range halves {
		parts := createBlocks(t, t.TempDir(), half)
		require.Len(t, parts, len(all))
		for n, b := range parts {
			b.put(t, tenantDir, map[string]any{
				"version": 1, "source": "compactor", "files": b.files(t), "downsample": map[string]any{"resolution": 0},
				"labels": map[string]any{"__compactor_shard_id__": fmt.Sprintf("%d_of_2", i+1)},
			}, map[string]any{
				"level": 2, "sources": []string{all[n].id},
				"parents": []map[string]any{
					{"ulid": all[n].id, "minTime": all[n].meta["minTime"], "maxTime": all[n].meta["maxTime"]},
				},
			})
			require.NoError(t, os.WriteFile(filepath.Join(tenantDir, b.id, "sparse-index-header"), []byte("x"), 0o600))
			if n == 0 {
				writeMarker(t, tenantDir, b.id, "no-compact-mark.json", map[string]any{
					"id": b.id, "version": 1, "no_compact_time": time.Now().Unix(), "reason": "manual",
				})
			}
		}
	}
	for _, b := range all {
		b.put(t, tenantDir, map[string]any{
			"version": 1,
			"source":  "ingester",
			"files":   b.files(t),
			"labels":  map[string]any{"__org_id__": filepath.Base(tenantDir)},
		}, nil)
		writeMarker(t, tenantDir, b.id, "deletion-mark.json", map[string]any{
			"id": b.id, "version": 1, "deletion_time": time.Now().Unix(), "details": "source of compacted block",
		})
	}
}

// writeMarker writes a marker file into both the block's directory and the tenant's "markers"
// directory.
func writeMarker(t *testing.T, tenantDir, id, name string, text map[string]any) {
	t.Helper()
	data, err := json.Marshal(text)
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(filepath.Join(tenantDir, "markers"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(tenantDir, id, name), data, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(tenantDir, "markers", id+"-"+name), data, 0o600))
}
