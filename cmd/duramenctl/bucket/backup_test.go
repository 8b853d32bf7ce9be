package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backup"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
)

const metadataPrefix = "~duramen/metadata/" + tenantID + "/"

func setRules(t *testing.T, b bucket.Bucket, name string) {
	t.Helper()
	_, err := newRuleStore(b).Update(t.Context(), tenantID, func([]rulestore.Group) ([]rulestore.Group, error) {
		return []rulestore.Group{{Namespace: "n", RuleGroup: rulefmt.RuleGroup{Name: name}}}, nil
	})
	require.NoError(t, err)
}

func requireRules(t *testing.T, b bucket.Bucket, name string) {
	t.Helper()
	set, err := newRuleStore(b).Get(t.Context(), tenantID)
	require.NoError(t, err)
	require.Len(t, set.Groups, 1)
	require.Equal(t, name, set.Groups[0].Name)
}

func copyWith(t *testing.T, src, dst bucket.Bucket, o options) error {
	_, err := newCopier(src, dst, o).copyTenant(t.Context(), tenantID)
	return err
}

func newDirectory(t *testing.T) (string, bucket.Bucket) {
	dir := t.TempDir()
	b, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	return dir, b
}

func flip(t *testing.T, b bucket.Bucket, key string) {
	data := []byte(buckettest.Get(t, b, key))
	data[20] ^= 1
	buckettest.Put(t, b, key, string(data))
}

// Each kind belongs to another tenant, which has no other object.
func TestCopyIncludesEveryKindOfTenantsWithoutBlocks(t *testing.T) {
	from, src := newDirectory(t)
	to, dst := newDirectory(t)
	var dedicated []string
	for i, kind := range layout.Kinds() {
		key := strings.Replace(kind.Pattern, "<tenant>", fmt.Sprint("t", i), 1)
		if strings.HasSuffix(key, "/") {
			key += "x"
		}
		switch kind.Copy {
		case layout.Mirrored:
			buckettest.Put(t, src, key, "{}")
		case layout.Dedicated:
			dedicated = append(dedicated, kind.Name)
		}
	}
	require.Equal(t, []string{"block", "manifest", "rules", "identity", "hashes of generated tokens", "receipt"},
		dedicated, "a kind has no copy procedure")
	want := contents(t, src)
	setRules(t, src, "g")

	config := filepath.Join(t.TempDir(), "duramen.yaml")
	require.NoError(t, os.WriteFile(config, []byte("data_dir: /data"), 0o600))
	t.Setenv("DURAMEN_BUCKET_FILESYSTEM_DIRECTORY", from)
	code, _, errs := invoke(t, "-from-config="+config, "-to="+to)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Subset(t, contents(t, dst), want)
	requireRules(t, dst, "g")
	code, _, _ = invoke(t, "-from-config="+config, "-to="+from)
	require.Equal(t, cli.ExitUsage, code)
}

func TestSwappedBucketsLoseNothing(t *testing.T) {
	for _, withRules := range []bool{false, true} {
		live, saved := newTestBucket(t), newTestBucket(t)
		change := func(name string) {
			require.NoError(t, layout.PurgeExternal(t.Context(), live, tenantID))
			live.put(metadataPrefix+name, []byte("{}"))
			if withRules {
				setRules(t, live, name)
			}
		}
		for _, name := range []string{"first", "second"} {
			change(name)
			require.NoError(t, copyWith(t, live, saved, options{}))
			require.Equal(t, []string{metadataPrefix + name}, buckettest.Keys(t, saved, metadataPrefix, true))
		}
		change("third")
		err := copyWith(t, saved, live, options{})
		require.Contains(t, contents(t, live), metadataPrefix+"third")
		if withRules {
			require.ErrorIs(t, err, errRulesDiverged)
			requireRules(t, live, "third")
			require.NoError(t, copyWith(t, saved, live, options{replaceDiverged: true}))
			requireRules(t, live, "second")
		}
	}
}

func TestCorruptMetadataDoesNotReplaceCopy(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.put(metadataPrefix+"x", []byte("{}"))
	require.NoError(t, copyWith(t, src, dst, options{}))
	src.put(metadataPrefix+"x", []byte("{"))
	require.ErrorIs(t, copyWith(t, src, dst, options{}), errUnreadable)
	require.Equal(t, "{}", contents(t, dst)[metadataPrefix+"x"])
}

func TestCopyAfterLongPause(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	first := src.add()
	require.NoError(t, copyWith(t, src, dst, options{}))
	second := src.add()
	src.replaceWithout(first)
	src.replaceWithout(second) // The manifest no longer knows the first block.
	require.NoError(t, src.Delete(t.Context(), manifest.Key(tenantID, 1)))
	require.NoError(t, copyWith(t, src, dst, options{}))
	require.Contains(t, contents(t, dst), manifest.Key(tenantID, 4))
}

func TestInterruptedFaultyCopyHeals(t *testing.T) {
	for _, name := range []string{block.IndexName, block.MetaName} {
		src, dst := newTestBucket(t), newTestBucket(t)
		key := block.Key(tenantID, src.add(), name)
		dst.put(key, []byte(contents(t, src)[key]))
		flip(t, dst, key)
		require.NoError(t, copyWith(t, src, dst, options{}))
		require.Equal(t, contents(t, src), contents(t, dst))
	}
}

func TestFaultySourceReadsFailTheCopy(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	setRules(t, src, "g")
	faulty := &faultbucket.Distorted{Bucket: src, Keys: "/chunks/", Change: faultbucket.FlipInObject(20)}
	require.ErrorIs(t, copyWith(t, faulty, dst, options{}), bucket.ErrUnconfirmed)
	require.Empty(t, buckettest.Keys(t, dst, tenantID+"/", true))
	requireRules(t, dst, "g")
}

func TestCopyIncludesQuarantinedBlocks(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	saved := src.add()
	require.NoError(t, copyWith(t, src, dst, options{}))
	intact, unsaved := contents(t, dst), src.add()
	src.put(block.Key(tenantID, saved, block.IndexName), []byte("corrupt"))
	require.NoError(t, src.Delete(t.Context(), block.Key(tenantID, unsaved, block.IndexName)))
	_, err := src.owner.Swap(t.Context(), tenantID, manifest.Change{
		Drop: []ulid.ULID{saved, unsaved}, KeepUntil: map[ulid.ULID]int64{saved: 1 << 50, unsaved: 1 << 50},
	})
	require.NoError(t, err)

	require.NoError(t, copyWith(t, src, dst, options{verify: verifyBlocks}))
	require.Subset(t, contents(t, dst), intact)
	require.Contains(t, contents(t, dst), block.Key(tenantID, unsaved, block.SegmentName(1)))
}

func TestVerifyFindsCorruptBlockAndCopiesTheRest(t *testing.T) {
	from, src := newDirectory(t)
	to, dst := newDirectory(t)
	var key string
	grid := blockgen.Grid{Metrics: 1, Series: 2, Interval: 600_000, Start: 20_000 * 86_400_000}
	require.NoError(t, grid.Days(2, func(_ int, b *blockgen.Block) error {
		key = block.Key(tenantID, b.Entry.ULID, block.SegmentName(1))
		_, err := newOwner(src).Add(t.Context(), tenantID, b.Entry)
		return errors.Join(err, b.Put(t.Context(), src, tenantID))
	}))
	setRules(t, src, "g")
	intact := contents(t, src)[key]
	run := func(want int) string {
		code, out, errs := invoke(t, "-from="+from, "-to="+to, "-verify", "-record")
		require.Equal(t, want, code, errs)
		return out + errs
	}

	flip(t, src, key)
	require.Contains(t, run(cli.ExitCheckFailed), "source: corrupt")
	require.Contains(t, contents(t, dst), manifest.Key(tenantID, 2))
	requireRules(t, dst, "g")
	require.NotContains(t, contents(t, src), "~duramen/last-backup")

	flip(t, src, key)
	require.Contains(t, run(cli.ExitOK), "replaced 1 corrupt blocks")
	require.Contains(t, contents(t, src), "~duramen/last-backup")

	flip(t, src, key)
	require.Contains(t, run(cli.ExitCheckFailed), "intact in the destination")
	require.Equal(t, intact, contents(t, dst)[key])
}

func TestCorruptSeriesIndexDoesNotReplaceCopy(t *testing.T) {
	from, src := newDirectory(t)
	to, dst := newDirectory(t)
	var key string
	grid := blockgen.Grid{Metrics: 1, Series: 2, Interval: 600_000, Start: 20_000 * 86_400_000}
	require.NoError(t, grid.Days(1, func(_ int, b *blockgen.Block) error {
		key = block.Key(tenantID, b.Entry.ULID, block.SeriesIndexName)
		_, err := newOwner(src).Add(t.Context(), tenantID, b.Entry)
		return errors.Join(err, b.Put(t.Context(), src, tenantID))
	}))
	intact := contents(t, src)[key]
	run := func(verify string) string {
		code, out, errs := invoke(t, "-from="+from, "-to="+to, "-verify="+verify)
		require.Equal(t, cli.ExitOK, code, errs)
		require.Equal(t, intact, contents(t, dst)[key])
		return out
	}
	run(verifySent)
	flip(t, dst, key)
	run(verifyBlocks)
	flip(t, src, key)
	require.Contains(t, run(verifyBlocks), "corrupt in the source")
	buckettest.Put(t, src, key, intact[:10])
	require.Contains(t, run(verifySent), "corrupt in the source")
}

func TestCorruptRulesInDestinationHeal(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	for _, name := range []string{"first", "second"} {
		setRules(t, src, name)
		require.NoError(t, copyWith(t, src, dst, options{}))
	}
	corrupt := func() map[string]string {
		for _, key := range buckettest.Keys(t, dst, rulestore.Prefix, true) {
			dst.put(key, []byte("x"))
		}
		return contents(t, dst)
	}
	before := corrupt()
	require.NoError(t, copyWith(t, src, dst, options{dryRun: true}))
	require.Equal(t, before, contents(t, dst))
	require.NoError(t, copyWith(t, src, dst, options{}))
	requireRules(t, dst, "second")

	setRules(t, dst, "own")
	before = corrupt()
	require.ErrorIs(t, copyWith(t, src, dst, options{}), errRulesDiverged)
	require.Equal(t, before, contents(t, dst))
	require.NoError(t, copyWith(t, src, dst, options{replaceDiverged: true}))
	requireRules(t, dst, "second")
}

func TestBackupAgeCountsFromStart(t *testing.T) {
	from, src := newDirectory(t)
	setRules(t, src, "g")
	code, _, errs := invoke(t, "-from="+from, "-to="+t.TempDir(), "-record")
	require.Equal(t, cli.ExitOK, code, errs)
	elapsed, err := time.ParseDuration(contents(t, src)["~duramen/last-backup"])
	require.NoError(t, err)
	require.Positive(t, elapsed)

	monitor := backup.NewMonitor(backup.Config{MaxAge: time.Hour}, src, time.Now, nil)
	require.NoError(t, monitor.Check(t.Context()))
	require.NoError(t, backup.Record(t.Context(), src, 2*time.Hour))
	require.ErrorContains(t, monitor.Check(t.Context()), "no backup has succeeded")
}

// listHook calls a function after each listing.
type listHook struct {
	bucket.Bucket
	after func(prefix string)
}

func (b listHook) List(ctx context.Context, prefix string, recursive bool, f func(bucket.Object) error) error {
	defer b.after(prefix)
	return b.Bucket.List(ctx, prefix, recursive, f)
}

func TestOnlyCompleteCopyHasEarlierReceipts(t *testing.T) {
	from, src := newDirectory(t)
	_, dst := newDirectory(t)
	addBlock(t, from, "a")
	require.NoError(t, receipt.Put(t.Context(), src, "before"))
	c := &copyRun{
		copyFlags: &copyFlags{options: options{parallel: 1, verify: verifySent}},
		env:       cli.Env{Stdout: io.Discard, Stderr: io.Discard}, src: src, dst: dst,
	}
	missingAfterCopy := func(tenants ...string) []string {
		require.NoError(t, c.copyTenants(t.Context(), tenants))
		missing, err := receipt.Missing(t.Context(), src, dst)
		require.NoError(t, err)
		return missing
	}
	require.Equal(t, []string{"before"}, missingAfterCopy("a"))

	c.src = listHook{src, func(prefix string) {
		if prefix == "" {
			require.NoError(t, receipt.Put(t.Context(), src, "during"))
		}
	}}
	require.Equal(t, []string{"during"}, missingAfterCopy())
	require.Empty(t, missingAfterCopy())
}
