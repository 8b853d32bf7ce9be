// Package s3test runs a real S3 server for tests. Start runs versitygw on a free loopback port, and
// stores each bucket as a subdirectory of a temporary directory. Server.Kill and Server.Restart
// simulate a crash and a restart on the same port and data. To inject other faults, put package
// faultproxy between the server and the client.
package s3test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/process"
)

// The credentials and the region that clients must use for every test server.
const (
	AccessKey = "duramen-test"
	SecretKey = "duramen-test-secret"
	Region    = "us-east-1"
)

// Options configures a test S3 server.
type Options struct {
	// TLS is the authority that issues the server's certificate. If it is nil, the server uses
	// plain HTTP.
	TLS *certtest.Authority
	// Args are additional global arguments for versitygw, such as --virtual-domain. They precede
	// the backend name.
	Args []string
}

// Server is a versitygw S3 server that runs as a child process of the test. It is safe for
// concurrent use.
type Server struct {
	binary  string
	args    []string
	dir     string
	scratch string
	address string

	mu      sync.Mutex
	process *process.Process // nil while the server is stopped
}

// Start starts an S3 server with an empty data directory. The server is killed when the test ends.
// With -short, Start skips the test, because `make test` does not build the server.
func Start(t testing.TB, o Options) *Server {
	t.Helper()
	if testing.Short() {
		t.Skip("needs an S3 server")
	}

	port, err := process.FreePort()
	require.NoError(t, err)
	s := &Server{dir: t.TempDir(), scratch: t.TempDir(), address: "127.0.0.1:" + strconv.Itoa(port)}
	s.binary, err = process.Tool("versitygw")
	require.NoError(t, err)

	s.args = append([]string{
		"--port", s.address, "--access", AccessKey, "--secret", SecretKey, "--region", Region,
		"--quiet", "--keep-alive",
	}, o.Args...)
	if o.TLS != nil {
		cert, key := o.TLS.Issue(t, "server")
		s.args = append(s.args, "--cert", cert, "--key", key)
	}
	s.args = append(s.args, "posix", s.dir)

	require.NoError(t, s.Restart())
	t.Cleanup(s.Kill)
	return s
}

// startTimeout is the maximum time to wait for the server to listen. It is long because other tests
// may load the machine.
const startTimeout = time.Minute

// Restart kills the server if it is running, and starts it again on the same port and data
// directory. It returns when the server accepts connections.
func (s *Server) Restart() error {
	s.Kill()
	s.mu.Lock()
	defer s.mu.Unlock()
	p, err := process.Start(process.Spec{Name: "versitygw", Binary: s.binary, Args: s.args, Dir: s.scratch})
	if err != nil {
		return err
	}
	s.process = p

	for deadline := time.Now().Add(startTimeout); ; {
		if c, err := net.Dial("tcp", s.address); err == nil { //nolint:noctx // loopback
			return c.Close()
		}
		select {
		case <-p.Done():
			return fmt.Errorf("versitygw exited during startup: %s", p.LogTail(1000))
		case <-time.After(5 * time.Millisecond):
			if time.Now().After(deadline) {
				return fmt.Errorf("versitygw is not listening on %s after %s", s.address, startTimeout)
			}
		}
	}
}

// Kill stops the server with SIGKILL and waits for it to exit. It does nothing if the server is
// already stopped.
func (s *Server) Kill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process != nil {
		s.process.Kill()
	}
	s.process = nil
}

// Running reports whether the server has been started and not killed since.
func (s *Server) Running() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.process != nil
}

// Address returns the host:port address on which the server listens.
func (s *Server) Address() string { return s.address }

// Dir returns the server's data directory. Each bucket is a subdirectory, and each object is a
// file.
func (s *Server) Dir() string { return s.dir }

// NewBucket creates an empty bucket and returns its name. It also works while the server is
// stopped.
func (s *Server) NewBucket(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp(s.dir, "bucket-") //nolint:usetesting // The bucket must be inside the data directory.
	require.NoError(t, err)
	return filepath.Base(dir)
}

// BucketDir returns the directory that stores the objects of the named bucket.
func (s *Server) BucketDir(bucket string) string { return filepath.Join(s.dir, bucket) }
