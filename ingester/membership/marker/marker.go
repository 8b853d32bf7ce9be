// Package marker proves after a process crash that a data directory has not been rolled back.
//
// A Marker consists of two memory-mapped files with the same content: a token and a counter. One is in the
// data directory, and the other is outside. The counter increases before each response that promises
// durable state, so a restored directory has a lower counter. The files are never synced. The token
// must therefore change with each boot of the machine.
package marker

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/fsutil"
)

// A file consists of the counter and the SHA-256 hash of the token.
const (
	counterBytes = 8
	fileBytes    = counterBytes + sha256.Size
)

// Paths names the file inside the data directory and the file outside.
type Paths struct{ Inside, Outside string }

// Marker is an open pair of files. It is safe for concurrent use. The zero value is closed, and the
// methods Advance and Close do nothing in that state.
type Marker struct {
	mu              sync.Mutex
	inside, outside []byte
}

// Create replaces both files and opens them.
func (m *Marker) Create(paths Paths, token string) error {
	hash := sha256.Sum256([]byte(token))
	for _, name := range []string{paths.Inside, paths.Outside} {
		if err := createFile(name, append(make([]byte, counterBytes), hash[:]...)); err != nil {
			return err
		}
	}
	return m.Resume(paths, token)
}

// createFile follows no link, because other users may be able to write to the directory.
func createFile(name string, content []byte) error {
	if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

// Resume opens the files of an earlier process. It returns an error unless both have the token, and the
// data directory has all state that the process has promised.
func (m *Marker) Resume(paths Paths, token string) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.unmap(); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.unmap())
		}
	}()
	defer fsutil.RecoverFault(&err)()

	if m.inside, err = mapFile(paths.Inside); err != nil {
		return err
	}
	if m.outside, err = mapFile(paths.Outside); err != nil {
		return err
	}
	hash := sha256.Sum256([]byte(token))
	if !bytes.Equal(m.inside[counterBytes:], hash[:]) || !bytes.Equal(m.outside[counterBytes:], hash[:]) {
		return fmt.Errorf("%s belongs to another run or boot", paths.Outside)
	}
	// A crash in the middle of Advance leaves a difference of 1.
	if binary.LittleEndian.Uint64(m.inside)-binary.LittleEndian.Uint64(m.outside) > 1 {
		return fmt.Errorf("the data directory does not match %s, so it was restored from a copy", paths.Outside)
	}
	copy(m.outside, m.inside)
	return nil
}

func mapFile(name string) ([]byte, error) {
	f, err := os.OpenFile(name, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() != fileBytes {
		return nil, fmt.Errorf("%s has %d bytes instead of %d", name, info.Size(), fileBytes)
	}
	return unix.Mmap(int(f.Fd()), 0, fileBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

// Advance invalidates all existing copies of the data directory. Call it after writing state, and before
// promising that state to another process. It makes no system call.
func (m *Marker) Advance() (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.inside == nil {
		return nil
	}
	defer fsutil.RecoverFault(&err)()
	next := binary.LittleEndian.Uint64(m.inside) + 1
	binary.LittleEndian.PutUint64(m.inside, next)
	binary.LittleEndian.PutUint64(m.outside, next)
	return nil
}

// Close releases the mappings and keeps the files.
func (m *Marker) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.unmap()
}

func (m *Marker) unmap() (err error) {
	for _, mapping := range [][]byte{m.inside, m.outside} {
		if mapping != nil {
			err = errors.Join(err, unix.Munmap(mapping))
		}
	}
	m.inside, m.outside = nil, nil
	return err
}
