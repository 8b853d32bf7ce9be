package bucket

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faultbucket"
)

const tenantID = "team-a"

// testBucket is an in-memory bucket with a manifest owner.
type testBucket struct {
	*bucket.InMemory
	owner *manifest.Owner
	t     *testing.T
	n     uint64

	sources []ulid.ULID // sources of the blocks added next; if empty, each block is its own source
}

func newTestBucket(t *testing.T) *testBucket {
	t.Helper()
	b := bucket.NewInMemory()
	return &testBucket{b, manifest.NewOwner(b, time.Now, slog.New(slog.DiscardHandler), nil), t, 0, nil}
}

func (p *testBucket) put(key string, data []byte) {
	p.t.Helper()
	require.NoError(p.t, p.Put(p.t.Context(), key, bytes.NewReader(data), int64(len(data))))
}

// add uploads a block with arbitrary file contents and adds it to the manifest.
func (p *testBucket) add() ulid.ULID {
	p.t.Helper()
	p.n++
	id := ulid.MustNew(ulid.Now(), ulid.DefaultEntropy())
	//nolint:gosec // small
	content := func(name string) []byte { return bytes.Repeat([]byte(id.String()+name), 20+int(p.n)) }
	var files []block.File
	for _, name := range []string{block.SegmentName(1), block.SegmentName(2), block.IndexName} {
		data := content(name)
		files = append(files, block.File{Name: name, SizeBytes: int64(len(data))})
		p.put(block.Key(tenantID, id, name), data)
	}
	p.put(block.Key(tenantID, id, "duramen.idx"), content("side"))
	m := &block.Meta{
		//nolint:gosec // small
		BlockMeta: tsdb.BlockMeta{ULID: id, MinTime: int64(p.n), MaxTime: int64(p.n) + 1, Version: 1},
		Duramen:   &block.Duramen{Writer: "w", Version: 1},
		Thanos:    &block.Thanos{Version: 1, Files: append(files, block.File{Name: block.MetaName})},
	}
	m.Compaction.Level, m.Compaction.Sources = 1, p.sources
	raw, err := m.Marshal()
	require.NoError(p.t, err)
	p.put(block.Key(tenantID, id, block.MetaName), raw)
	_, err = p.owner.Add(p.t.Context(), tenantID, m.ManifestBlock(int64(len(raw))))
	require.NoError(p.t, err)
	return id
}

// contents returns all objects of a bucket, except for the records of copies.
func contents(t *testing.T, b bucket.Bucket) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := b.List(context.WithoutCancel(t.Context()), "", true, func(o bucket.Object) error {
		if !strings.HasPrefix(o.Key, recordPrefix) {
			all[o.Key] = ""
		}
		return nil
	})
	require.NoError(t, err)
	for key := range all {
		all[key] = buckettest.Get(t, b, key)
	}
	return all
}

// requireConsistent checks that b contains every block that a manifest lists and every file that a
// meta.json lists.
func requireConsistent(t *testing.T, b bucket.Bucket) {
	t.Helper()
	all := contents(t, b)
	for key, data := range all {
		if _, ok := manifest.ParseKey(tenantID, key); ok {
			m, err := manifest.Decode([]byte(data))
			require.NoError(t, err)
			for _, e := range m.Blocks {
				require.Contains(t, all, block.Key(tenantID, e.ULID, block.MetaName), "block is listed by %s", key)
			}
		}
		if _, id, name, ok := block.ParseKey(key); ok && name == block.MetaName {
			m, err := block.ParseMeta([]byte(data))
			require.NoError(t, err)
			for _, f := range m.Thanos.Files {
				content, ok := all[block.Key(tenantID, id, f.Name)]
				require.True(t, ok, "file listed by %s is missing: %s", key, f.Name)
				require.True(t, f.SizeBytes == 0 || f.SizeBytes == int64(len(content)))
			}
		}
	}
}

func TestCopyIsEqualAndResumable(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for range 7 {
		src.add()
	}
	var plans []plan
	var sent atomic.Int64
	o := options{parallel: 3, onPlan: func(p plan) { plans = append(plans, p) }, onBytes: func(n int64) { sent.Add(n) }}
	dry := o
	dry.dryRun = true
	_, err := newCopier(src, dst, dry).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Empty(t, contents(t, dst), "nothing is sent")
	_, err = newCopier(src, dst, o).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, plans[0], plans[1])
	require.Equal(t, 7*5, plans[1].objects)
	require.Equal(t, plans[1].bytes, sent.Load())
	want := contents(t, src)
	for n := range uint64(2) {
		delete(want, manifest.Key(tenantID, n+1)) // only the last five versions are copied
	}
	require.Equal(t, want, contents(t, dst))

	sent.Store(0)
	p, err := newCopier(src, dst, o).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Zero(t, sent.Load(), "nothing is sent again")
	require.Zero(t, p.objects)
	require.Equal(t, 7*5, p.existingObjects)

	all := o
	all.verify = verifyAll
	_, err = newCopier(src, dst, all).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, p.existingBytes, sent.Load(), "all existing bytes are compared")

	id := src.add()
	p, err = newCopier(src, dst, o).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, 5, p.objects, "only the new block is copied")
	require.Contains(t, contents(t, dst), block.Key(tenantID, id, block.MetaName))
	m, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.EqualValues(t, 8, m.Version)
	require.Len(t, m.Blocks, 8)
}

// TestCopyIncludesRules checks that a tenant's rules are copied, and are copied again after they
// change.
func TestCopyIncludesRules(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	rules := func(b bucket.Bucket) *rulestore.Store {
		return rulestore.New(b, tenant.StaticLimits(tenant.Values{}), nil, time.Now, slog.New(slog.DiscardHandler), nil)
	}
	for _, name := range []string{"first", "second"} {
		_, err := rules(src).Update(t.Context(), tenantID, func([]rulestore.Group) ([]rulestore.Group, error) {
			return []rulestore.Group{{Namespace: "n", RuleGroup: rulefmt.RuleGroup{Name: name}}}, nil
		})
		require.NoError(t, err)
		_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
		set, err := rules(dst).Get(t.Context(), tenantID)
		require.NoError(t, err)
		require.Len(t, set.Groups, 1)
		require.Equal(t, name, set.Groups[0].Name)
	}
}

// Equal rules have not diverged, although each bucket has its own history of them.
func TestCopyAcceptsEqualRules(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	setRules(t, src, "g")
	require.NoError(t, copyWith(t, src, dst, options{}))

	same := newTestBucket(t)
	setRules(t, same, "g")
	require.NoError(t, copyWith(t, dst, same, options{}))
}

// TestCopiedVersionsAreSelfContained covers a source manifest that stores its block sources in an
// older version, which is not copied.
func TestCopiedVersionsAreSelfContained(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for range 2000 {
		src.sources = append(src.sources, ulid.Make())
	}
	src.add()
	src.sources = nil
	for n := range int64(70) {
		require.NoError(t, src.owner.RecordLostRange(t.Context(), tenantID,
			manifest.LostRange{MinTime: 3 * n, MaxTime: 3*n + 1}))
	}
	for range 3 {
		src.add()
		want, err := src.owner.Refresh(t.Context(), tenantID)
		require.NoError(t, err)
		require.NotZero(t, want.SourcesIn)
		_, err = newCopier(src, dst, options{parallel: 1, verify: verifyAll}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
		got, err := manifest.NewOwner(dst, time.Now, slog.New(slog.DiscardHandler), nil).Current(t.Context(), tenantID)
		require.NoError(t, err)
		require.Zero(t, got.SourcesIn)
		require.Equal(t, want.Blocks, got.Blocks)
	}
}

// TestCopyResumesAfterInterruption interrupts the copy before and after each operation on the
// destination, and then resumes it. The destination must be consistent at all times and equal to
// the source at the end.
func TestCopyResumesAfterInterruption(t *testing.T) {
	src := newTestBucket(t)
	for range 2 {
		src.add()
	}
	want := contents(t, src)
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After} {
		for n := 0; ; n++ {
			dst := newTestBucket(t)
			ctx, cancel := context.WithCancel(t.Context())
			faulty := faultbucket.New(t, dst, func(op faultbucket.Op) faultbucket.Fault {
				if op.N < n {
					return faultbucket.None
				}
				if op.N == n { // Simulate a crash: all later operations fail.
					cancel()
					return fault
				}
				return faultbucket.Before
			}).AllowUnusedPlans()
			watched := &writeHookBucket{Bucket: faulty, after: func() { requireConsistent(t, dst) }}
			_, err := newCopier(src, watched, options{}).copyTenant(ctx, tenantID)
			cancel()
			requireConsistent(t, dst)
			done := n >= len(faulty.Ops())
			require.Equal(t, done, err == nil, "operation %d: %v", n, err)
			_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
			require.NoError(t, err)
			require.Equal(t, want, contents(t, dst))
			if done {
				break
			}
		}
	}
}

// writeHookBucket calls after at the end of each write.
type writeHookBucket struct {
	bucket.Bucket
	after func()
}

func (w *writeHookBucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	defer w.after()
	return w.Bucket.Put(ctx, key, r, size)
}

func (w *writeHookBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	defer w.after()
	return w.Bucket.PutIfAbsent(ctx, key, data)
}

// TestCopyRetriesTransientFaults covers truncated downloads and uploads that fail once.
func TestCopyRetriesTransientFaults(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After, faultbucket.Truncate} {
		src, dst := newTestBucket(t), newTestBucket(t)
		src.add()
		var once sync.Map
		first := func(side, method string) faultbucket.Plan {
			return func(op faultbucket.Op) faultbucket.Fault {
				if op.Method == method && strings.Contains(op.Key, "chunks/") {
					if _, seen := once.LoadOrStore(side+op.Key, true); !seen {
						return fault
					}
				}
				return faultbucket.None
			}
		}
		c := newCopier(faultbucket.New(t, src, first("src", "Get")),
			faultbucket.New(t, dst, first("dst", "Put")), options{})
		_, err := c.copyTenant(t.Context(), tenantID)
		require.NoError(t, err, fault)
		require.Equal(t, contents(t, src), contents(t, dst))
	}
}

// TestCopyDetectsCorruptUpload checks that the default verification detects a destination that
// corrupts uploaded objects.
func TestCopyDetectsCorruptUpload(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	id := src.add()
	bad := &corruptingBucket{Bucket: dst, key: block.Key(tenantID, id, block.IndexName)}
	_, err := newCopier(src, bad, options{}).copyTenant(t.Context(), tenantID)
	require.ErrorContains(t, err, "has a different checksum after the upload")
	require.NotContains(t, contents(t, dst), block.Key(tenantID, id, block.MetaName))
	require.NotContains(t, contents(t, dst), manifest.Key(tenantID, 1))
	_, err = newCopier(src, bad, options{verify: verifySizes}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err, "the object sizes are unchanged")

	// verifyAll finds and reports the corrupt object without modifying it.
	before := contents(t, dst)
	_, err = newCopier(src, dst, options{verify: verifyAll}).copyTenant(t.Context(), tenantID)
	require.ErrorIs(t, err, errDiffers)
	require.ErrorContains(t, err, block.Key(tenantID, id, block.IndexName))
	require.Equal(t, before, contents(t, dst))
	require.NoError(t, dst.Delete(t.Context(), block.Key(tenantID, id, block.IndexName)))
	_, err = newCopier(src, dst, options{verify: verifyAll}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, contents(t, src), contents(t, dst))
}

// corruptingBucket flips one bit of the object with the given key when it is uploaded.
type corruptingBucket struct {
	bucket.Bucket
	key string
}

func (d *corruptingBucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	if key != d.key {
		return d.Bucket.Put(ctx, key, r, size)
	}
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	data[0] ^= 1
	return d.Bucket.Put(ctx, key, bytes.NewReader(data), size)
}

func TestDivergedDestinations(t *testing.T) {
	newer, other := "the destination is ahead", "different history of the same length"
	for name, prepare := range map[string]func(src, dst *testBucket){
		newer: func(src, dst *testBucket) {
			src.add()
			dst.add()
			dst.add()
		},
		other: func(src, dst *testBucket) {
			src.add()
			dst.add()
		},
		"destination has its own block": func(src, dst *testBucket) {
			src.add()
			src.add()
			dst.add()
		},
		"destination has its own block and source deleted the version": func(src, dst *testBucket) {
			for range 3 {
				src.add()
			}
			dst.add()
			require.NoError(t, src.Delete(t.Context(), manifest.Key(tenantID, 1)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			src, dst := newTestBucket(t), newTestBucket(t)
			prepare(src, dst)
			before := contents(t, dst)
			_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
			require.ErrorIs(t, err, errDiverged)
			require.Equal(t, before, contents(t, dst), "nothing is touched")
			_, err = newCopier(src, dst, options{replaceDiverged: true}).copyTenant(t.Context(), tenantID)
			require.NoError(t, err)
			requireConsistent(t, dst)
			want, err := src.owner.Refresh(t.Context(), tenantID)
			require.NoError(t, err)
			got, err := manifest.NewOwner(dst, time.Now, slog.New(slog.DiscardHandler),
				nil).Current(t.Context(), tenantID)
			require.NoError(t, err)
			require.Equal(t, want.Blocks, got.Blocks)
		})
	}
}

// TestCopyAfterSourceDeletedOldVersion covers a source that has deleted the manifest version that
// the destination is at.
func TestCopyAfterSourceDeletedOldVersion(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	src.add()
	require.NoError(t, src.Delete(t.Context(), manifest.Key(tenantID, 1)))
	_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	requireConsistent(t, dst)
}

// TestIncompleteBlocks checks that an incomplete source block prevents the manifest from being
// copied, unless acceptIncomplete is set.
func TestIncompleteBlocks(t *testing.T) {
	for _, name := range []string{block.MetaName, block.IndexName, block.SegmentName(2)} {
		src, dst := newTestBucket(t), newTestBucket(t)
		bad, good := src.add(), src.add()
		require.NoError(t, src.Delete(t.Context(), block.Key(tenantID, bad, name)))
		_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
		require.ErrorIs(t, err, errIncomplete)
		require.ErrorContains(t, err, bad.String())
		got := contents(t, dst)
		require.Contains(t, got, block.Key(tenantID, good, block.MetaName), "the complete block is copied")
		require.NotContains(t, got, manifest.Key(tenantID, 2))
		_, err = newCopier(src, dst, options{acceptIncomplete: true}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err, name)
		require.Contains(t, contents(t, dst), manifest.Key(tenantID, 2))
	}
}

// TestSeriesIndexIsOverwritten checks that a different series index in the destination is replaced.
// The file is derived data, and the copied manifest records the size of the source's file.
func TestSeriesIndexIsOverwritten(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	key := block.Key(tenantID, src.add(), block.SeriesIndexName)
	_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	want := contents(t, src)

	dst.put(key, []byte("built there"))
	_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, want, contents(t, dst))
	dst.put(key, bytes.Repeat([]byte("x"), len(want[key])))
	_, err = newCopier(src, dst, options{verify: verifyAll}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, want, contents(t, dst))

	other := newTestBucket(t)
	without := faultbucket.New(t, src, func(op faultbucket.Op) faultbucket.Fault {
		if op.Method == "Get" && op.Key == key {
			require.NoError(t, src.Delete(t.Context(), key)) // The object disappears after the listing.
			return faultbucket.Custom
		}
		return faultbucket.None
	})
	_, err = newCopier(without, other, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.NotContains(t, contents(t, other), key)
}

// TestCorruptSourceDoesNotOverwriteCopy checks that a truncated source object never replaces the
// intact object of an earlier copy, even with acceptIncomplete.
func TestCorruptSourceDoesNotOverwriteCopy(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	key := block.Key(tenantID, src.add(), block.IndexName)
	_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	copied := contents(t, dst)
	src.put(key, []byte(copied[key][:10]))
	_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.ErrorIs(t, err, errIncomplete)
	_, err = newCopier(src, dst, options{acceptIncomplete: true}).copyTenant(t.Context(), tenantID)
	require.ErrorIs(t, err, errDiffers)
	require.ErrorContains(t, err, key)
	require.Equal(t, copied, contents(t, dst))
}

// TestCopyRestartsWhenSourceChanges adds a block during the copy and deletes the block that is
// being copied.
func TestCopyRestartsWhenSourceChanges(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	first := src.add()
	src.add()
	var once sync.Once
	hooked := &getHookBucket{Bucket: src, before: func(key string) {
		if strings.HasPrefix(key, block.Prefix(tenantID, first)) && path.Base(key) == block.IndexName {
			once.Do(func() {
				src.add()
				src.replaceWithout(first)
				require.NoError(t, block.Delete(t.Context(), src, tenantID, first))
			})
		}
	}}
	p, err := newCopier(hooked, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.EqualValues(t, 4, p.from, "the copy restarts with a newer version")
	require.Equal(t, 2, p.blocks)
	requireConsistent(t, dst)
}

// replaceWithout writes a new manifest version that removes the given block, as a compactor would.
func (p *testBucket) replaceWithout(id ulid.ULID) {
	p.t.Helper()
	v, err := p.owner.Refresh(p.t.Context(), tenantID)
	require.NoError(p.t, err)
	next := *v
	next.Version++
	next.SwapID = "swap"
	next.Blocks = nil
	for _, b := range v.Blocks {
		if b.ULID != id {
			next.Blocks = append(next.Blocks, b)
		}
	}
	next.Removed = []manifest.RemovedBlock{{ULID: id, RemovedAt: 1}}
	raw, err := manifest.Encode(&next)
	require.NoError(p.t, err)
	require.NoError(p.t, p.PutIfAbsent(p.t.Context(), manifest.Key(tenantID, next.Version), raw))
}

// getHookBucket calls before at the start of each Get.
type getHookBucket struct {
	bucket.Bucket
	before func(key string)
}

func (h *getHookBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	h.before(key)
	return h.Bucket.Get(ctx, key)
}

func TestTenantWithoutManifest(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	require.NoError(t, src.Delete(t.Context(), manifest.Key(tenantID, 1)))
	p, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, 1, p.unlisted)
	require.Zero(t, p.blocks)
	require.Empty(t, contents(t, dst))
	dst.add()
	_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
	require.ErrorIs(t, err, errDiverged)
	require.ErrorContains(t, err, "the destination has manifest version 1, but the source has no manifest")
}

func TestCopyRejectsCorruptManifest(t *testing.T) {
	for name, corrupt := range map[string]func(src, dst *testBucket){
		"source":      func(src, _ *testBucket) { src.put(manifest.Key(tenantID, 1), []byte("broken")) },
		"destination": func(_, dst *testBucket) { dst.put(manifest.Key(tenantID, 1), []byte("broken")) },
		"source: corrupt manifest: refresh manifest of tenant " + tenantID + ": read " + manifest.Key(tenantID,
			2) + ": manifest object contains version 1 of": func(src, _ *testBucket) {
			src.put(manifest.Key(tenantID, 2), []byte(contents(t, src)[manifest.Key(tenantID, 1)]))
		},
	} {
		t.Run(name, func(t *testing.T) {
			src, dst := newTestBucket(t), newTestBucket(t)
			src.add()
			corrupt(src, dst)
			before := contents(t, dst)
			_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
			require.ErrorIs(t, err, errCorruptManifest)
			require.ErrorContains(t, err, "copy tenant "+tenantID+": "+name)
			require.Equal(t, before, contents(t, dst), "nothing is touched")
		})
	}
}

func TestCopyOmitsRollups(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for range 2 { // The second copy must not report that the manifests have diverged.
		require.NoError(t, src.owner.AddRollup(t.Context(), tenantID, manifest.Rollup{
			ULID: ulid.Make(), MaxTime: 7 * 86_400_000, Interval: 3_600_000, Blocks: []ulid.ULID{src.add()},
			SeriesIndexBytes: 2, DirectoryBytes: 1,
		}))
		_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
	}
	m, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.Len(t, m.Blocks, 2)
	require.Empty(t, m.Rollups)
}

func TestCopyOmitsSeriesExpiry(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for range 2 {
		note := manifest.Annotation{ULID: src.add(), SeriesExpiry: manifest.SeriesExpiry{Stage: 1, ExpiredFor: 1}}
		require.NoError(t, src.owner.Annotate(t.Context(), tenantID, note))
		_, err := newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
	}
	m, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.Len(t, m.Blocks, 2)
	require.Zero(t, m.Blocks[0].SeriesExpiry)
}

func TestCopyRestoresArchivedSources(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for i := range byte(200) {
		src.sources = append(src.sources, ulid.ULID{1, i})
	}
	src.add()
	nextMonth := func() time.Time { return time.Now().AddDate(0, 1, 0) }
	later := manifest.NewOwner(src, nextMonth, slog.New(slog.DiscardHandler), nil)
	_, err := later.ArchiveSources(t.Context(), src.owner.Known(tenantID))
	require.NoError(t, err)
	require.True(t, later.Known(tenantID).Blocks[0].SourcesUnloaded())

	for range 2 {
		_, err = newCopier(src, dst, options{}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
	}
	m, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.Equal(t, src.sources, m.Blocks[0].Sources)
	require.Zero(t, m.Blocks[0].Archived, "the destination may have format level 1")
}
