package bucket_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
)

const tempDir = ".temp~"

func TestFilesystemRemovesStaleTempFiles(t *testing.T) {
	dir := t.TempDir()
	b, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	buckettest.Put(t, b, "t/object", "x")
	require.NoError(t, b.Close())

	stale := filepath.Join(dir, tempDir, "0123456789abcdef")
	require.NoError(t, os.WriteFile(stale, []byte("half an obj"), 0o600))
	b = openFilesystem(t, dir)
	require.NoFileExists(t, stale)
	require.Equal(t, []string{"t/object"}, buckettest.Keys(t, b, "", true))
}

func TestFilesystemKeepsTempFilesOfOtherProcesses(t *testing.T) {
	dir := t.TempDir()
	first := openFilesystem(t, dir)
	writing, resume := make(chan struct{}), make(chan struct{})
	put := make(chan error)
	go func() {
		slow := readFunc(func() { close(writing); <-resume })
		put <- first.Put(context.Background(), "t/object", io.MultiReader(strings.NewReader("half"), slow), 4)
	}()
	<-writing
	old := filepath.Join(dir, tempDir, "fedcba9876543210")
	require.NoError(t, os.WriteFile(old, nil, 0o600))
	require.NoError(t, os.Chtimes(old, time.Time{}, time.Now().Add(-25*time.Hour)))

	second := openFilesystem(t, dir)
	require.NoFileExists(t, old, "temporary files older than a day must be removed")
	require.Empty(t, buckettest.Keys(t, second, "", true), "an object that is being written is not listed")
	close(resume)
	require.NoError(t, <-put)
	require.Equal(t, "half", buckettest.Get(t, second, "t/object"))
}

type readFunc func()

func (f readFunc) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func TestFilesystemLeavesNoTempFiles(t *testing.T) {
	dir := t.TempDir()
	b := openFilesystem(t, dir)
	buckettest.Put(t, b, "t/a", "x")
	require.NoError(t, b.PutIfAbsent(t.Context(), "t/b", nil))
	require.ErrorIs(t, b.PutIfAbsent(t.Context(), "t/b", nil), bucket.ErrExists)
	require.Error(t, b.Put(t.Context(), "t/c", strings.NewReader("x"), 2))
	entries, err := os.ReadDir(filepath.Join(dir, tempDir))
	require.NoError(t, err)
	require.Len(t, entries, 1, "only the lock file must remain")
}

func TestFilesystemRejectsKeysInTempDir(t *testing.T) {
	b := openFilesystem(t, t.TempDir())
	for _, key := range []string{tempDir, tempDir + "/lock", tempDir + "/x/y"} {
		require.ErrorIs(t, b.Put(t.Context(), key, strings.NewReader(""), 0), bucket.ErrInvalidKey)
		require.ErrorIs(t, b.Delete(t.Context(), key), bucket.ErrInvalidKey)
		_, err := b.Get(t.Context(), key)
		require.ErrorIs(t, err, bucket.ErrInvalidKey)
	}
	require.Empty(t, buckettest.Keys(t, b, tempDir, true))
	require.Empty(t, buckettest.Keys(t, b, tempDir+"/", true))
	buckettest.Put(t, b, "t/"+tempDir+"/x", "only the one at the top is taken")
	buckettest.Put(t, b, ".temp", "a tenant may have this name")
}

func TestFilesystemRejectsSymlinkEscape(t *testing.T) {
	outside, dir := t.TempDir(), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(outside, "secret"), []byte("secret"), 0o600))
	b := openFilesystem(t, dir)
	require.NoError(t, os.Symlink(outside, filepath.Join(dir, "link")))
	_, err := b.Get(t.Context(), "link/secret")
	require.Error(t, err)
	require.Error(t, b.Put(t.Context(), "link/planted", strings.NewReader("x"), 1))
	require.Error(t, b.Delete(t.Context(), "link/secret"))
	require.FileExists(t, filepath.Join(outside, "secret"))
	require.NoFileExists(t, filepath.Join(outside, "planted"))
	require.Empty(t, buckettest.Keys(t, b, "", true))
}

// TestFilesystemPutFailsOnDanglingSymlink checks that Put returns ENOTDIR instead of retrying
// forever if a parent directory is a dangling symbolic link.
func TestFilesystemPutFailsOnDanglingSymlink(t *testing.T) {
	dir := t.TempDir()
	b := openFilesystem(t, dir)
	require.NoError(t, os.Symlink("nowhere", filepath.Join(dir, "t")))
	put := make(chan error, 1)
	go func() { put <- b.Put(t.Context(), "t/a", strings.NewReader("x"), 1) }()
	select {
	case err := <-put:
		require.ErrorIs(t, err, syscall.ENOTDIR)
	case <-time.After(10 * time.Second):
		t.Fatal("Put is still retrying")
	}
}

func TestFilesystemWritesFailAfterDirectoryRemoval(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bucket")
	b := openFilesystem(t, dir)
	buckettest.Put(t, b, "t/a", "x")
	require.NoError(t, os.RemoveAll(dir))
	for range 2 {
		require.Error(t, b.Put(t.Context(), "t/a", strings.NewReader("x"), 1))
		require.Error(t, b.PutIfAbsent(t.Context(), "u/a", nil))
	}
}

func TestListErrorNamesPrefix(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, b := range []bucket.Bucket{openFilesystem(t, t.TempDir()), bucket.NewInMemory()} {
		list := func(prefix string) error { return b.List(ctx, prefix, true, func(bucket.Object) error { return nil }) }
		require.EqualError(t, list(""), "list all objects: context canceled")
		require.EqualError(t, list("t/"), "list t/: context canceled")
	}
}

func TestFilesystemDoesNotListEmptyDirectories(t *testing.T) {
	dir := t.TempDir()
	b := openFilesystem(t, dir)
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "t", "crashed", "before"), 0o700))
	buckettest.Put(t, b, "t/a/x", "x")
	require.Equal(t, []string{"t/a/"}, buckettest.Keys(t, b, "t/", false))
}

// TestFilesystemListToleratesUnreadableDirectory checks that an unreadable directory does not hide
// its siblings. At the root of a volume, lost+found is typically readable only by root.
func TestFilesystemListToleratesUnreadableDirectory(t *testing.T) {
	dir := t.TempDir()
	b := openFilesystem(t, dir)
	buckettest.Put(t, b, "a/x", "x")
	buckettest.Put(t, b, "lost+found/x", "x")
	buckettest.Put(t, b, "z/x", "x")
	require.NoError(t, os.Chmod(filepath.Join(dir, "lost+found"), 0))
	defer func() { require.NoError(t, os.Chmod(filepath.Join(dir, "lost+found"), 0o755)) }()
	if os.Getuid() == 0 { // Root bypasses permission checks, so switch to another user.
		for _, d := range []string{filepath.Dir(dir), dir, filepath.Join(dir, "a"), filepath.Join(dir, "z")} {
			require.NoError(t, os.Chmod(d, 0o755))
		}
		runtime.LockOSThread()
		require.NoError(t, unix.Setfsuid(65534))
		defer runtime.UnlockOSThread()
		defer func() { require.NoError(t, unix.Setfsuid(0)) }()
	}
	require.Equal(t, []string{"a/", "lost+found/", "z/"}, buckettest.Keys(t, b, "", false))
	require.Equal(t, []string{"a/x", "z/x"}, buckettest.Keys(t, b, "", true))
	require.ErrorIs(t, b.List(t.Context(), "lost+found/", true, nil), fs.ErrPermission)
}

// TestFilesystemPutDuringConcurrentDirectoryRemoval repeatedly removes the parent directory of a
// key during Put, as another process would when it deletes objects.
func TestFilesystemPutDuringConcurrentDirectoryRemoval(t *testing.T) {
	dir := t.TempDir()
	b := openFilesystem(t, dir)
	ctx, cancel := context.WithCancel(t.Context())
	var remover sync.WaitGroup
	defer remover.Wait()
	defer cancel()
	var removed atomic.Bool
	remover.Go(func() {
		for ctx.Err() == nil {
			if os.Remove(filepath.Join(dir, "t", "block")) == nil {
				removed.Store(true)
			}
			_ = os.Remove(filepath.Join(dir, "t"))
		}
	})
	for i := 0; i < 15 || !removed.Load(); i++ {
		buckettest.Put(t, b, "t/block/x", "x")
		// Bypass Bucket.Delete, which would also remove the directory.
		require.NoError(t, os.Remove(filepath.Join(dir, "t", "block", "x")))
	}
}

// TestFilesystemSurvivesKill kills a child process while it writes objects. Every acknowledged
// object must exist afterwards, and no object may be partial.
func TestFilesystemSurvivesKill(t *testing.T) {
	if dir := os.Getenv("BUCKET_WRITER_DIR"); dir != "" {
		writeUntilKilled(t, dir)
		return
	}
	dir := t.TempDir()
	writer := exec.Command(os.Args[0], "-test.run=^TestFilesystemSurvivesKill$")
	writer.Env = append(os.Environ(), "BUCKET_WRITER_DIR="+dir)
	out, err := writer.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, writer.Start())
	reported := make([]byte, 40) // Wait for 40 objects, then kill the child at an arbitrary point.
	_, err = io.ReadFull(out, reported)
	require.NoError(t, errors.Join(err, writer.Process.Kill()))
	_ = writer.Wait()

	b := openFilesystem(t, dir)
	keys := buckettest.Keys(t, b, "", true)
	require.GreaterOrEqual(t, len(keys), len(reported))
	for _, key := range keys {
		require.Len(t, buckettest.Get(t, b, key), objectSize, key)
	}
}

const objectSize = 100_000

func writeUntilKilled(t *testing.T, dir string) {
	b := openFilesystem(t, dir)
	for i := 0; ; i++ {
		key := filepath.Join("t", string(rune('a'+i%26)), strings.Repeat("x", 1+i/26))
		if i%2 == 0 {
			buckettest.Put(t, b, key, strings.Repeat("x", objectSize))
		} else {
			require.NoError(t, b.PutIfAbsent(t.Context(), key, make([]byte, objectSize)))
		}
		if _, err := os.Stdout.WriteString("."); err != nil {
			return
		}
	}
}

func TestFilesystemCheckDetectsMovedDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "bucket")
	b, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Close()) })
	require.NoError(t, b.Check())
	require.NoError(t, b.Put(t.Context(), "a", strings.NewReader("x"), 1))
	require.NoError(t, os.Rename(dir, dir+".away"))
	require.ErrorContains(t, b.Check(), dir)
	err = b.List(t.Context(), "", true, func(bucket.Object) error { return nil })
	require.ErrorContains(t, err, dir, "List must fail instead of returning no objects")
	_, err = b.Get(t.Context(), "a")
	require.ErrorContains(t, err, dir)
	require.NotErrorIs(t, err, bucket.ErrNotFound)
	require.NotErrorIs(t, err, fs.ErrNotExist)
	require.ErrorContains(t, b.Put(t.Context(), "b", strings.NewReader("x"), 1), dir)
	require.ErrorContains(t, b.PutIfAbsent(t.Context(), "c", nil), dir)
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.ErrorContains(t, b.Check(), "replaced")
	require.NoError(t, os.Remove(dir))
	require.NoError(t, os.Rename(dir+".away", dir))
	require.NoError(t, b.Check())
}

func TestSkipMovesThroughABody(t *testing.T) {
	files, err := bucket.NewFilesystem(t.TempDir())
	require.NoError(t, err)
	defer files.Close()
	for _, b := range []bucket.Bucket{files, bucket.NewInMemory()} {
		require.NoError(t, b.PutIfAbsent(t.Context(), "a/b", []byte("0123456789")))
		body, err := b.GetRange(t.Context(), "a/b", 2, 6)
		require.NoError(t, err)
		n, err := bucket.Skip(body, 3)
		require.NoError(t, err)
		require.EqualValues(t, 3, n)
		rest, err := io.ReadAll(body)
		require.NoError(t, err)
		require.Equal(t, "567", string(rest))
		require.NoError(t, body.Close())
	}
}
