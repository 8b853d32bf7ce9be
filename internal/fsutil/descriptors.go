package fsutil

import (
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// descriptorDir lists the open file descriptors of this process.
const descriptorDir = "/proc/self/fd"

// Descriptors returns the number of open file descriptors of this process, and their limit.
func Descriptors() (open, limit int, err error) {
	limit = descriptorLimit()

	// Since Linux 6.2 the size of the directory is the count, and reading it needs no descriptor.
	if info, err := os.Stat(descriptorDir); err == nil && info.Size() > 0 {
		return int(info.Size()), limit, nil
	}

	entries, err := os.ReadDir(descriptorDir)
	if errors.Is(err, unix.EMFILE) {
		return limit, limit, nil
	}
	if err != nil {
		return 0, 0, fmt.Errorf("count open files: %w", err)
	}
	return len(entries), limit, nil
}

// TSDBs and HTTP connections each have a limit, in eighths of the open file limit, and a common one. The last eighth
// is for files that are open only briefly, and for connections to peers and to the bucket.
const tsdbEighths, connectionEighths, commonEighths = 6, 4, 7

// TSDBDescriptors returns the number of file descriptors that the TSDBs of an ingester may hold. Most of their files
// are mapped into memory twice, so the kernel's limit on memory maps applies too.
func TSDBDescriptors() int {
	n := descriptorShare(tsdbEighths)
	text, _ := os.ReadFile("/proc/sys/vm/max_map_count") // Only Linux has this limit.
	if maps, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
		n = min(n, maps/2)
	}
	return n
}

// ConnectionDescriptors returns the number of file descriptors that HTTP connections may hold while the given number
// is reserved for TSDBs.
func ConnectionDescriptors(reserved int) int {
	return min(descriptorShare(connectionEighths), descriptorShare(commonEighths)-reserved)
}

func descriptorShare(eighths int) int { return descriptorLimit() / 8 * eighths }

func descriptorLimit() int {
	var rlimit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &rlimit) // This fails only for invalid arguments.
	return int(min(rlimit.Cur, math.MaxInt32))
}

// descriptorReserve is the number of file descriptors that must stay free. The
// process needs them to accept connections, write blocks and send alerts.
const descriptorReserve = 32

// RequireDescriptors returns an error if this process has nearly run out of file descriptors. It
// returns nil if the operating system does not report how many are in use.
func RequireDescriptors() error {
	if open, limit, err := Descriptors(); err == nil && limit-open < descriptorReserve {
		return fmt.Errorf("too many open files: %d of %d are in use and %d must stay free; raise the limit (ulimit -n)",
			open, limit, descriptorReserve)
	}
	return nil
}
