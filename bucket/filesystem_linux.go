package bucket

import (
	"os"

	"golang.org/x/sys/unix"
)

// openInRoot opens the file of key for reading. Like os.Root.Open, it does not leave the bucket
// directory. It needs one system call, whereas os.Root needs two per path component.
func (b *Filesystem) openInRoot(key string) (*os.File, error) {
	fd := -1
	conn, err := b.rootDir.SyscallConn()
	if err == nil {
		// After any failure, retry with os.Root. That covers kernels and sandboxes without openat2, and
		// produces the errors of package os.
		_ = conn.Control(func(dir uintptr) {
			how := unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_BENEATH}
			fd, err = unix.Openat2(int(dir), key, &how)
		})
	}
	if err != nil || fd < 0 {
		return b.root.Open(key)
	}
	return os.NewFile(uintptr(fd), b.dir+"/"+key), nil
}
