package block

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

// uploadTestBlock uploads a new block and returns the bucket, the local block directory and the
// manifest entry.
func uploadTestBlock(t *testing.T) (*bucket.InMemory, string, manifest.Block) {
	t.Helper()
	dir, bkt := createBlock(t), bucket.NewInMemory()
	b, err := Upload(t.Context(), bkt, testTenant, dir, testWriter)
	require.NoError(t, err)
	return bkt, dir, b
}

func segmentsOf(t *testing.T, dir string) Segments {
	t.Helper()
	info, err := os.Stat(filepath.Join(dir, "chunks", "000001"))
	require.NoError(t, err)
	return Segments{info.Size()}
}

func TestUploadWritesMatchingSeriesIndex(t *testing.T) {
	bkt, dir, b := uploadTestBlock(t)
	data := buckettest.Get(t, bkt, Key(testTenant, b.ULID, SeriesIndexName))
	require.EqualValues(t, len(data), b.SeriesIndexBytes)
	dec, err := seriesindex.NewDecoder()
	require.NoError(t, err)
	defer dec.Close()
	d, err := seriesindex.ParseDirectory(dec, []byte(data[b.SeriesIndexBytes-b.DirectoryBytes:]))
	require.NoError(t, err, "DirectoryBytes must cover the whole directory")
	require.EqualValues(t, 10, d.Series)
	require.EqualValues(t, segmentsOf(t, dir), d.Segments)

	s, _, err := OpenSeriesIndex(t.Context(), bkt, testTenant, b, segmentsOf(t, dir))
	require.NoError(t, err)
	require.Equal(t, SeriesIndex{b.SeriesIndexBytes, b.DirectoryBytes}, s)

	meta := buckettest.Get(t, bkt, Key(testTenant, b.ULID, MetaName))
	require.NotContains(t, meta, SeriesIndexName, "meta.json must not list the series index, which can be rebuilt")
	require.Empty(t, tempFiles(t, dir))
}

// tempFiles returns the temporary series index files left in a block directory.
func tempFiles(t *testing.T, dir string) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, SeriesIndexName+"*"))
	require.NoError(t, err)
	return found
}

// TestOpenSeriesIndexRejectsInvalidIndex checks that a missing, corrupt or mismatched series index
// yields ErrNoSeriesIndex.
func TestOpenSeriesIndexRejectsInvalidIndex(t *testing.T) {
	for name, change := range map[string]func(data []byte, b *manifest.Block, s *Segments) []byte{
		"none":            func([]byte, *manifest.Block, *Segments) []byte { return nil },
		"empty":           func([]byte, *manifest.Block, *Segments) []byte { return []byte{} },
		"truncated end":   func(d []byte, _ *manifest.Block, _ *Segments) []byte { return d[:len(d)-1] },
		"truncated start": func(d []byte, _ *manifest.Block, _ *Segments) []byte { return d[1:] },
		"directory only": func(d []byte, b *manifest.Block, _ *Segments) []byte {
			return d[len(d)-int(b.DirectoryBytes):]
		},
		"a flipped footer": func(d []byte, _ *manifest.Block, _ *Segments) []byte { d[len(d)-20] ^= 1; return d },
		"a flipped directory": func(d []byte, b *manifest.Block, _ *Segments) []byte {
			d[len(d)-int(b.DirectoryBytes)+3] ^= 1
			return d
		},
		"wrong min time":      func(d []byte, b *manifest.Block, _ *Segments) []byte { b.MinTime--; return d },
		"wrong max time":      func(d []byte, b *manifest.Block, _ *Segments) []byte { b.MaxTime++; return d },
		"wrong series count":  func(d []byte, b *manifest.Block, _ *Segments) []byte { b.Series++; return d },
		"wrong chunk count":   func(d []byte, b *manifest.Block, _ *Segments) []byte { b.Chunks++; return d },
		"wrong segment size":  func(d []byte, _ *manifest.Block, s *Segments) []byte { (*s)[0]++; return d },
		"wrong segment count": func(d []byte, _ *manifest.Block, s *Segments) []byte { *s = append(*s, 9); return d },
		"unknown format":      func(d []byte, _ *manifest.Block, _ *Segments) []byte { d[len(d)-1] = '2'; return d },
	} {
		t.Run(name, func(t *testing.T) {
			bkt, dir, b := uploadTestBlock(t)
			segments, key := segmentsOf(t, dir), Key(testTenant, b.ULID, SeriesIndexName)
			data := change([]byte(buckettest.Get(t, bkt, key)), &b, &segments)
			require.NoError(t, bkt.Delete(t.Context(), key))
			if data != nil {
				require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
			}
			_, _, err := OpenSeriesIndex(t.Context(), bkt, testTenant, b, segments)
			require.ErrorIs(t, err, ErrNoSeriesIndex)
		})
	}
}

func TestOpenSeriesIndexAcceptsBlockWithoutCounts(t *testing.T) {
	bkt, _, b := uploadTestBlock(t)
	b.Series, b.Chunks = 0, 0 // Older writers did not record counts.
	_, _, err := OpenSeriesIndex(t.Context(), bkt, testTenant, b, nil)
	require.NoError(t, err)
}

// TestOpenSeriesIndexReportsBucketFailure checks that a bucket failure is not reported as
// ErrNoSeriesIndex, which would trigger a needless rebuild.
func TestOpenSeriesIndexReportsBucketFailure(t *testing.T) {
	inner, _, b := uploadTestBlock(t)
	for _, c := range []struct {
		method string
		fault  faultbucket.Fault
	}{{"Stat", faultbucket.Before}, {"GetRange", faultbucket.Before}, {"GetRange", faultbucket.Truncate}} {
		bkt := faultbucket.New(t, inner, faultbucket.On(c.method, c.fault))
		_, _, err := OpenSeriesIndex(t.Context(), bkt, testTenant, b, nil)
		require.Equal(t, errkind.Unavailable, errkind.Of(err), "%s %s: %v", c.method, c.fault, err)
		require.NotErrorIs(t, err, ErrNoSeriesIndex)
	}
}

// TestOpenSeriesIndexReadsLargeDirectory covers directories that are larger than the first read.
func TestOpenSeriesIndexReadsLargeDirectory(t *testing.T) {
	bkt, _, b := uploadTestBlock(t)
	for tail := int64(seriesindex.FooterSize); tail < b.SeriesIndexBytes+10; tail += 31 {
		s, _, err := openSeriesIndex(t.Context(), bkt, Key(testTenant, b.ULID, SeriesIndexName), b, nil, tail)
		require.NoError(t, err)
		require.Equal(t, SeriesIndex{b.SeriesIndexBytes, b.DirectoryBytes}, s)
	}
}

// TestUploadRebuildsSeriesIndex checks that uploading a complete block again replaces a missing or
// corrupt series index.
func TestUploadRebuildsSeriesIndex(t *testing.T) {
	for name, corrupt := range map[string]func(t *testing.T, bkt bucket.Bucket, key string){
		"none": func(t *testing.T, bkt bucket.Bucket, key string) {
			require.NoError(t, bkt.Delete(t.Context(), key))
		},
		"corrupt": func(t *testing.T, bkt bucket.Bucket, key string) { buckettest.Put(t, bkt, key, "DRMNIDX1") },
	} {
		t.Run(name, func(t *testing.T) {
			bkt, dir, want := uploadTestBlock(t)
			corrupt(t, bkt, Key(testTenant, want.ULID, SeriesIndexName))
			got, err := Upload(t.Context(), bkt, testTenant, dir, testWriter)
			require.NoError(t, err)
			require.Equal(t, want, got)
			requireUploaded(t, bkt, dir)
		})
	}
}

func TestUploadRejectsCorruptIndex(t *testing.T) {
	dir, bkt := createBlock(t), bucket.NewInMemory()
	name := filepath.Join(dir, IndexName)
	original, err := os.ReadFile(name)
	require.NoError(t, err)
	rejected := 0
	for i := 0; i < len(original); i += 5 {
		data := bytes.Clone(original)
		data[i] ^= 0x10
		require.NoError(t, os.WriteFile(name, data, 0o600))
		_, err := Upload(t.Context(), bkt, testTenant, dir, testWriter)
		if err == nil { // Upload reads only the symbols, series and chunk references of the index.
			require.NoError(t, Delete(t.Context(), bkt, testTenant, blockID(t, dir)))
			continue
		}
		rejected++
		require.Equal(t, errkind.Corrupt, errkind.Of(err), "byte %d: %v", i, err)
		require.Empty(t, buckettest.Keys(t, bkt, "", true), "no part of a corrupt block may be uploaded")
	}
	require.Greater(t, rejected, len(original)/5/3)
}

func TestUploadRejectsMismatchedIndex(t *testing.T) {
	dir, bkt := createBlock(t), bucket.NewInMemory()
	changeMeta(t, dir, func(m *Meta) { m.Stats.NumSeries++ })
	_, err := Upload(t.Context(), bkt, testTenant, dir, testWriter)
	require.Equal(t, errkind.Corrupt, errkind.Of(err), "%v", err)
	require.ErrorContains(t, err, "series and chunk counts [10 10], expected [11 10]")
}

// TestUploadIgnoresLocalCorruptionOfCompleteBlock checks that Upload returns the entry of a
// complete block in the bucket even if the local index has since become corrupt.
func TestUploadIgnoresLocalCorruptionOfCompleteBlock(t *testing.T) {
	bkt, dir, want := uploadTestBlock(t)
	name := filepath.Join(dir, IndexName)
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	data[len(data)-3] ^= 1
	require.NoError(t, os.WriteFile(name, data, 0o600))
	require.NoError(t, bkt.Delete(t.Context(), Key(testTenant, want.ULID, SeriesIndexName)))
	got, err := Upload(t.Context(), bkt, testTenant, dir, testWriter)
	require.NoError(t, err)
	want.SeriesIndexBytes, want.DirectoryBytes = 0, 0
	require.Equal(t, want, got)
}

// TestUploadSkipsSeriesIndexIfDiskIsFull checks that a full disk does not prevent uploads, because
// uploading blocks is how disk space is freed.
func TestUploadSkipsSeriesIndexIfDiskIsFull(t *testing.T) {
	for name, scratch := range map[string]func(string) (*os.File, error){
		"full":          func(string) (*os.File, error) { return os.OpenFile("/dev/full", os.O_RDWR, 0) },
		"no file":       func(string) (*os.File, error) { return nil, syscall.ENOSPC },
		"not writeable": func(dir string) (*os.File, error) { return os.Open(filepath.Join(dir, IndexName)) },
	} {
		t.Run(name, func(t *testing.T) {
			bkt := bucket.NewInMemory()
			u, err := newUpload(bkt, testTenant, createBlock(t), Options{Writer: testWriter})
			require.NoError(t, err)
			u.createTemp = scratch
			require.NoError(t, u.run(t.Context()))
			b := u.meta.ManifestBlock(u.metaBytes)
			require.Zero(t, u.seriesIndex)
			require.NoError(t, Verify(t.Context(), bkt, testTenant, b.ULID))
			_, _, err = OpenSeriesIndex(t.Context(), bkt, testTenant, b, nil)
			require.ErrorIs(t, err, ErrNoSeriesIndex)
		})
	}
}

func TestCreateUnlinkedTempLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	f, err := createUnlinkedTemp(dir)
	require.NoError(t, err)
	require.Empty(t, tempFiles(t, dir))
	_, err = io.WriteString(f, "x")
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// TestBuildSeriesIndexClassifiesMmapErrors checks that a failed mmap is reported as corruption only
// if the file is empty.
func TestBuildSeriesIndexClassifiesMmapErrors(t *testing.T) {
	// ENODEV stands in for other mmap errors, such as ENOMEM.
	_, err := BuildSeriesIndex(t.Context(), nil, t.TempDir(), manifest.Block{}, nil, nil)
	require.ErrorIs(t, err, syscall.ENODEV)
	require.NotEqual(t, errkind.Corrupt, errkind.Of(err))

	empty := filepath.Join(t.TempDir(), IndexName)
	require.NoError(t, os.WriteFile(empty, nil, 0o600))
	_, err = BuildSeriesIndex(t.Context(), nil, empty, manifest.Block{}, nil, nil)
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
}
