package wal

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// syncfs makes all files and directory entries on the volume of f durable. It also waits for data
// that other programs have written to the volume.
func syncfs(f *os.File) error {
	for {
		if err := unix.Syncfs(int(f.Fd())); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
