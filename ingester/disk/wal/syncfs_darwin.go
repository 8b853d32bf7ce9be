package wal

import (
	"errors"
	"os"
	"syscall"
)

// syncfs approximates the Linux system call, which macOS lacks. Sync flushes all volumes, but does
// not report errors and may return early. f.Sync then flushes the cache of the drive. A power
// failure can therefore lose acknowledged samples, so the macOS build is only for evaluation.
func syncfs(f *os.File) error {
	return errors.Join(syscall.Sync(), f.Sync())
}
