package process

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// FreePort allocates ports below the kernel's ephemeral range. Otherwise an outgoing connection
// could take a port before the server listens on it.
const (
	firstPort = 12_000
	numPorts  = 20_000
)

// FreePort returns an unused loopback port. Until this process exits, no other call of FreePort in
// any process returns the same port. A server can therefore bind the port late, or again after a
// restart.
func FreePort() (int, error) {
	// The offset keeps the search short if several test binaries run.
	return reservePortFrom(os.Getpid() * 131)
}

// reservePortFrom reserves the first free port at or after an offset into the port range.
func reservePortFrom(offset int) (int, error) {
	for i := range numPorts {
		port := firstPort + (offset+i)%numPorts
		if err := reservePort(port); !errors.Is(err, unix.EADDRINUSE) {
			return port, err
		}
	}
	return 0, fmt.Errorf("all ports from %d to %d are in use", firstPort, firstPort+numPorts-1)
}

// reservePort returns EADDRINUSE if the port is reserved or has a listener.
//
// The reservation is an abstract Unix socket that is never closed. Like a port, its name is unique
// in the network namespace, and the kernel releases it when the process exits.
func reservePort(port int) error {
	if _, err := bind(unix.AF_UNIX, &unix.SockaddrUnix{Name: fmt.Sprint("@duramen-test-port-", port)}); err != nil {
		return fmt.Errorf("reserve port %d: %w", port, err)
	}

	// The probe must not listen. A child process that starts concurrently holds a copy of the socket
	// for a moment, and a listening copy would block the port.
	probe, err := bind(unix.AF_INET, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port})
	if err != nil {
		return fmt.Errorf("probe port %d: %w", port, err)
	}
	return unix.Close(probe)
}

// bind returns the file descriptor of a new stream socket that is bound to address.
func bind(family int, address unix.Sockaddr) (int, error) {
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err == nil {
		err = unix.Bind(fd, address)
	}
	if err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}
