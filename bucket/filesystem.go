package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

const (
	fileMode = 0o644
	dirMode  = 0o755
)

// Filesystem is a Bucket that stores each object as a file on a local disk. The key is the file's
// path relative to the bucket directory. When Put returns, the file and its parent directories are
// durable. Network filesystems are not supported because they lack the required link, rename and
// fsync guarantees.
//
// A path cannot be both a file and a directory, so a Put of "a/b" fails while the object "a"
// exists.
type Filesystem struct {
	dir  string
	root *os.Root // prevents paths from escaping dir, even through symbolic links
	// rootDir and rootInfo describe the same directory as root.
	rootDir  *os.File
	rootInfo fs.FileInfo
	// lock is a file on which every process that has the bucket open holds a shared lock. A process
	// may remove recent temporary files only if no other process holds the lock.
	lock *os.File
}

const (
	// tempDir holds files while they are being written. Listings skip it, and keys inside it are
	// invalid. The name cannot collide with a tenant directory because tenant IDs cannot contain
	// "~".
	tempDir  = ".temp~"
	tempLock = tempDir + "/lock"

	// tempMaxAge is the age at which a temporary file is considered abandoned, even if other
	// processes have the bucket open. The age is measured from the last modification, so a slow
	// upload that still makes progress is not affected.
	tempMaxAge = 24 * time.Hour
)

// NewFilesystem opens the bucket in dir and creates the directory if necessary. It removes
// temporary files left by earlier processes. Several processes may open the same directory
// concurrently.
func NewFilesystem(dir string) (_ *Filesystem, err error) {
	if err := os.MkdirAll(dir, dirMode); err != nil {
		return nil, fmt.Errorf("open bucket: %w", err)
	}
	// Ignore errors, because the parent may be a mount point that this process cannot read.
	_ = fsutil.SyncDir(filepath.Dir(filepath.Clean(dir)))

	b := &Filesystem{dir: dir}
	if b.root, err = os.OpenRoot(dir); err != nil {
		return nil, fmt.Errorf("open bucket: %w", err)
	}

	if b.rootDir, err = b.root.Open("."); err == nil {
		b.rootInfo, err = b.rootDir.Stat()
	}
	if err == nil {
		err = b.root.MkdirAll(tempDir, dirMode)
	}
	if err == nil {
		b.lock, err = b.root.OpenFile(tempLock, os.O_CREATE|os.O_RDWR, fileMode)
	}
	if err == nil {
		err = b.removeStaleTempFiles()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open bucket %s: %w", dir, err), b.Close())
	}
	return b, nil
}

// removeStaleTempFiles deletes temporary files left by crashed processes. It then takes a shared
// lock on the lock file, which shows other processes that the bucket is in use.
func (b *Filesystem) removeStaleTempFiles() error {
	age := tempMaxAge
	if err := unix.Flock(int(b.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		age = 0 // no other process has the bucket open
	} else if !errors.Is(err, unix.EWOULDBLOCK) {
		return err
	}

	entries, err := fs.ReadDir(b.root.FS(), tempDir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name := path.Join(tempDir, e.Name())
		info, err := e.Info()
		if name == tempLock || err != nil || time.Since(info.ModTime()) < age {
			continue // An error means that the file was removed concurrently.
		}
		if err := b.root.RemoveAll(name); err != nil {
			return err
		}
	}
	return unix.Flock(int(b.lock.Fd()), unix.LOCK_SH)
}

// Close releases the bucket directory. Operations in progress fail, and the outcome of their writes
// is unknown.
func (b *Filesystem) Close() error {
	var err error
	for _, f := range []*os.File{b.lock, b.rootDir} {
		if f != nil {
			err = errors.Join(err, f.Close())
		}
	}
	return errors.Join(err, b.root.Close())
}

// Name implements Bucket.
func (b *Filesystem) Name() string { return "filesystem " + b.dir }

// Check returns an error if the bucket directory was removed or replaced since it was opened. Every
// operation calls Check first. Without the check, a deleted directory would look like an empty
// bucket, and blocks uploaded to it could be lost.
func (b *Filesystem) Check() error {
	found, err := os.Stat(b.dir)
	if err != nil {
		// Do not wrap the cause. Callers must not mistake this error for a missing object.
		return fmt.Errorf("bucket directory %s no longer exists: %s", b.dir, err.Error())
	}
	if !os.SameFile(b.rootInfo, found) {
		return fmt.Errorf("bucket directory %s was replaced while in use: restore the original directory or restart "+
			"the process", b.dir)
	}
	return nil
}

// Get implements Bucket.
func (b *Filesystem) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.GetRange(ctx, key, 0, math.MaxInt64)
}

// GetRange implements Bucket.
func (b *Filesystem) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	f, _, err := b.open(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", key, err)
	}
	return newBody(ctx, key, f, off, length, f)
}

// fileBody is the body of a file. Skip moves through it without reading.
type fileBody struct {
	Body
	section *io.SectionReader
}

// Skip discards the next n bytes of a body that Get or GetRange returned, and returns their number.
// If the body has fewer bytes, either Skip or the next read returns io.EOF.
func Skip(body io.Reader, n int64) (int64, error) {
	inner := body
	if observed, ok := body.(*observedBody); ok {
		inner = observed.ReadCloser
	}
	if f, ok := inner.(fileBody); ok {
		_, err := f.section.Seek(n, io.SeekCurrent)
		return n, err
	}
	return io.CopyN(io.Discard, body, n)
}

// Stat implements Bucket.
func (b *Filesystem) Stat(ctx context.Context, key string) (Object, error) {
	f, info, err := b.open(ctx, key)
	if err == nil {
		err = f.Close()
	}
	if err != nil {
		return Object{}, fmt.Errorf("stat %s: %w", key, err)
	}
	return Object{Key: key, Size: info.Size(), LastModified: info.ModTime()}, nil
}

// open opens the file that stores key. It returns ErrNotFound if the path is missing or is not a
// regular file.
func (b *Filesystem) open(ctx context.Context, key string) (*os.File, fs.FileInfo, error) {
	if err := b.checkAccess(ctx, key); err != nil {
		return nil, nil, err
	}
	f, err := b.openInRoot(key)
	if err != nil {
		return nil, nil, mapNotFound(err)
	}
	info, err := f.Stat()
	if err == nil && !info.Mode().IsRegular() {
		err = ErrNotFound
	}
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return f, info, nil
}

// Put implements Bucket. It writes and syncs a temporary file, renames the file to key, and syncs
// the parent directories.
func (b *Filesystem) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	if err := b.create(ctx, key, r, size, b.root.Rename); err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	return nil
}

// PutIfAbsent implements Bucket. It works like Put but publishes the file with link(2), which fails
// if the key exists.
func (b *Filesystem) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	err := b.create(ctx, key, bytes.NewReader(data), int64(len(data)), b.root.Link)
	if errors.Is(err, fs.ErrExist) {
		err = ErrExists
	}
	if err != nil {
		return fmt.Errorf("failed to create object %s: %w", key, err)
	}
	return nil
}

// create durably stores the contents of r under the given key. It writes a temporary file, and then
// calls the publish function to rename or link the file into place.
func (b *Filesystem) create(
	ctx context.Context, key string, r io.Reader, size int64, publish func(temp, key string) error,
) error {
	if err := b.checkAccess(ctx, key); err != nil {
		return err
	}

	temp := fmt.Sprintf("%s/%016x%016x", tempDir, rand.Uint64(), rand.Uint64())
	// After a rename, the temporary file no longer exists. If the removal fails for another reason,
	// the file is cleaned up at the next start.
	defer func() { _ = b.root.Remove(temp) }()
	if err := b.writeTemp(ctx, temp, r, size); err != nil {
		return err
	}

	dir := path.Dir(key)
	for {
		err := b.root.MkdirAll(dir, dirMode)
		// Do not return ErrExist from MkdirAll. The caller would conclude that the key exists.
		if errors.Is(err, fs.ErrExist) {
			for up := dir; up != "."; up = path.Dir(up) {
				if info, statErr := b.root.Lstat(up); statErr == nil && !info.IsDir() {
					return fmt.Errorf("%s is not a directory: %w", up, syscall.ENOTDIR)
				}
			}
			continue // A directory was removed concurrently, so retry.
		}
		if err == nil {
			err = publish(temp, key)
		}
		if errors.Is(err, fs.ErrNotExist) {
			if _, statErr := b.root.Lstat(temp); statErr == nil {
				continue // The empty parent directory was removed concurrently, so retry.
			}
		}
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}

		// Sync the directories even if the key already existed, because the caller may go on to
		// depend on the existing object.
		for ; ; dir = path.Dir(dir) {
			// If the directory is missing, it was deleted concurrently together with the object.
			if syncErr := b.syncDir(dir); syncErr != nil && !errors.Is(syncErr, fs.ErrNotExist) {
				return syncErr
			}
			if dir == "." {
				return err
			}
		}
	}
}

// writeTemp creates the named file, copies exactly size bytes from r into it, and syncs it.
func (b *Filesystem) writeTemp(ctx context.Context, name string, r io.Reader, size int64) error {
	f, err := b.root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, fileMode)
	if err != nil {
		return err
	}
	if err = CopyExactly(ctx, f, r, size); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close(), ctx.Err())
}

// syncDir makes the directory entries of dir durable.
func (b *Filesystem) syncDir(dir string) error {
	f, err := b.root.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Delete implements Bucket. It also removes directories that become empty. All removals are durable
// when Delete returns.
func (b *Filesystem) Delete(ctx context.Context, keys ...string) error {
	touched := map[string]struct{}{}
	var err error
	for _, key := range keys {
		if err = b.remove(ctx, key); err != nil {
			err = fmt.Errorf("delete %s: %w", key, err)
			break
		}
		touched[path.Dir(key)] = struct{}{}
	}

	for dir := range touched {
		for dir != "." && b.unlink(dir, unix.AT_REMOVEDIR) == nil { // Unlinking fails if the directory is not empty.
			dir = path.Dir(dir)
		}
		// A missing directory was removed concurrently or never existed.
		if syncErr := b.syncDir(dir); syncErr != nil && !errors.Is(mapNotFound(syncErr), ErrNotFound) {
			err = errors.Join(err, fmt.Errorf("failed to sync directory %s after deleting objects: %w", dir, syncErr))
		}
	}
	return err
}

func (b *Filesystem) remove(ctx context.Context, key string) error {
	if err := b.checkAccess(ctx, key); err != nil {
		return err
	}
	err := b.unlink(key, 0)
	if errors.Is(err, syscall.EISDIR) || errors.Is(mapNotFound(err), ErrNotFound) {
		return nil // The object does not exist.
	}
	return err
}

// unlink removes a directory entry. With the AT_REMOVEDIR flag, it removes only an empty directory.
// Without the flag, it removes only a non-directory. os.Root.Remove is unsuitable because it does
// not make this distinction.
func (b *Filesystem) unlink(name string, flags int) error {
	parent, err := b.root.Open(path.Dir(name))
	if err != nil {
		return err
	}
	return errors.Join(unix.Unlinkat(int(parent.Fd()), path.Base(name), flags), parent.Close())
}

// checkAccess returns an error if key is invalid or reserved, ctx is done, or the bucket directory
// was removed or replaced.
func (b *Filesystem) checkAccess(ctx context.Context, key string) error {
	if err := ValidateKey(key); err != nil {
		return err
	}
	if inTempDir(key) {
		return fmt.Errorf("%w %q: the directory %s is reserved for temporary files", ErrInvalidKey, key, tempDir)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return b.Check()
}

func inTempDir(key string) bool {
	return key == tempDir || strings.HasPrefix(key, tempDir+"/")
}

// mapNotFound returns ErrNotFound if err reports a missing file or a path component that is not a
// directory. Otherwise it returns err.
func mapNotFound(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return ErrNotFound
	}
	return err
}

// List implements Bucket. It reads one directory at a time into memory.
func (b *Filesystem) List(ctx context.Context, prefix string, recursive bool, fn func(Object) error) error {
	if err := ValidatePrefix(prefix); err != nil {
		return fmt.Errorf("list: %w", err)
	}
	dir, name := splitPrefix(prefix)
	if inTempDir(dir) {
		return nil
	}

	var callbackErr error // error returned by fn
	err := b.Check()
	if err == nil {
		err = b.walk(ctx, cmp.Or(dir, "."), name, recursive, func(o Object) error {
			callbackErr = fn(o)
			return callbackErr
		})
	}
	if err != nil && callbackErr == nil {
		err = fmt.Errorf("list %s: %w", cmp.Or(prefix, "all objects"), err)
	}
	return err
}

var errReadDir = errors.New("read directory")

// walk calls fn for the entries of dir whose names start with prefix. If recursive is true, it
// descends into subdirectories.
func (b *Filesystem) walk(ctx context.Context, dir, prefix string, recursive bool, fn func(Object) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	entries, err := fs.ReadDir(b.root.FS(), dir)
	if err != nil && !errors.Is(mapNotFound(err), ErrNotFound) {
		return fmt.Errorf("%w: %w", errReadDir, err)
	}

	// Sort in key order. The key "a-b" sorts before "a/b", so the file "a-b" must precede the
	// directory "a".
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return strings.Compare(sortName(a), sortName(b)) })
	for _, e := range entries {
		key, err := path.Join(dir, e.Name()), ctx.Err()
		switch {
		case err != nil || !strings.HasPrefix(e.Name(), prefix) || key == tempDir:
		case e.IsDir() && recursive:
			err = b.walk(ctx, key, "", true, fn)
			// A full listing skips unreadable top-level directories that cannot belong to a tenant, such
			// as lost+found.
			unreadable := errors.Is(err, errReadDir) && errors.Is(err, fs.ErrPermission)
			if dir == "." && unreadable && tenant.ValidateID(key) != nil {
				err = nil
			}
		case e.IsDir():
			// An empty directory, which a crash can leave behind, is not a common prefix. An
			// unreadable directory may contain objects, so it is listed. Listing its contents then
			// returns the error.
			err = b.walk(ctx, key, "", true, func(Object) error { return io.EOF })
			if errors.Is(err, io.EOF) || errors.Is(err, fs.ErrPermission) {
				err = fn(Object{Key: key + "/"})
			}
		case e.Type().IsRegular():
			var info fs.FileInfo
			if info, err = e.Info(); err == nil {
				err = fn(Object{Key: key, Size: info.Size(), LastModified: info.ModTime()})
			} else if errors.Is(err, fs.ErrNotExist) {
				err = nil // The file was deleted concurrently.
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sortName returns the name of a directory entry, with a slash appended if the entry is a
// directory. Sorting by these names gives the same order as sorting object keys.
func sortName(e fs.DirEntry) string {
	if e.IsDir() {
		return e.Name() + "/"
	}
	return e.Name()
}
