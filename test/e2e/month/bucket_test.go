package month

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

const (
	packAfter = 7 * day
	// slack is the time that the compactor has for work that is due.
	slack = 12 * time.Hour
)

// manifest returns the newest manifest of a tenant.
func (s *site) manifest(tenant string) *manifest.Manifest {
	entries, err := os.ReadDir(filepath.Join(s.Bucket(), manifest.Prefix(tenant)))
	require.NoError(s.t, err)
	var newest uint64
	for _, e := range entries {
		if version, ok := manifest.ParseKey(tenant, manifest.Prefix(tenant)+e.Name()); ok {
			newest = max(newest, version)
		}
	}
	data, err := os.ReadFile(filepath.Join(s.Bucket(), manifest.Key(tenant, newest)))
	require.NoError(s.t, err)
	m, err := manifest.Decode(data)
	require.NoError(s.t, err)
	return m
}

// checkFormats checks that old blocks are compacted, packed and rolled up, and have lost their expired series.
func (m *month) checkFormats() {
	due := func(age time.Duration) int64 { return m.clock.Now().Add(-age - slack).UnixMilli() }
	for _, tenant := range []string{appsTenant, minutesTenant} {
		listed := m.manifest(tenant)
		require.Empty(m.t, listed.Lost, tenant)
		isRecent := func(b manifest.Block) bool { return b.MaxTime > due(day) }
		old := slices.DeleteFunc(slices.Clone(listed.Blocks), isRecent)
		require.Len(m.t, old, days-2, "%s must have one block per day", tenant)
		require.GreaterOrEqual(m.t, len(listed.Rollups), int((due(day)-m.start.UnixMilli())/rollup.Week), tenant)

		for _, b := range old {
			require.True(m.t, b.Packed || b.MaxTime > due(packAfter), "%s: block %+v is not packed", tenant, b)
			if tenant == minutesTenant {
				age := m.clock.Now().Sub(time.UnixMilli(b.MaxTime))
				require.GreaterOrEqual(m.t, b.Series, m.minutes.storedSeries(age), "erased early: %+v", b)
				require.LessOrEqual(m.t, b.Series, m.minutes.storedSeries(age-slack), "not erased: %+v", b)
			}
		}
	}
}

// unlistedObjects returns the keys of all objects, except those of the blocks and rollups that the manifests list.
// It also returns the number of these blocks and rollups.
func (s *site) unlistedObjects() (keys map[string]bool, listed int) {
	ids := map[ulid.ULID]bool{}
	for _, tenant := range []string{appsTenant, minutesTenant, operator} {
		m := s.manifest(tenant)
		for _, b := range m.Blocks {
			ids[b.ULID] = true
		}
		for _, r := range m.Rollups {
			ids[r.ULID] = true
		}
	}

	keys = map[string]bool{}
	walk(s.Bucket(), func(key string, _ fs.FileInfo) {
		if !slices.ContainsFunc(strings.Split(key, "/"), func(name string) bool {
			id, err := ulid.ParseStrict(name)
			return err == nil && ids[id]
		}) {
			keys[key] = true
		}
	})
	return keys, len(ids)
}

// walk calls visit for each file in dir. It skips the files that disappear meanwhile.
func walk(dir string, visit func(path string, info fs.FileInfo)) {
	_ = fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			if info, err := e.Info(); err == nil {
				visit(path, info)
			}
		}
		return nil
	})
}
