package migration

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// objstoreFlag writes a Thanos configuration file for a filesystem bucket, and returns the flag
// that refers to the file.
func objstoreFlag(t *testing.T, bucket, prefix string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "objstore.yml")
	text := fmt.Sprintf("type: FILESYSTEM\nconfig:\n  directory: %s\nprefix: %q\n", bucket, prefix)
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return "--objstore.config-file=" + file
}

// startThanos starts a Thanos component and waits until it is ready. It returns the process and its
// gRPC address.
func startThanos(t *testing.T, dir, component string, args ...string) (p *process.Process, grpc string) {
	t.Helper()
	http, grpc := freeAddress(t), freeAddress(t)
	return processtest.Start(t, process.Spec{
		Name:   "thanos " + component,
		Binary: thirdPartyBinary(t, "thanos"),
		Dir:    dir,
		URL:    "http://" + http,
		Ready:  "/-/ready",
		Args: append([]string{component, "--http-address=" + http, "--grpc-address=" + grpc, "--log.level=warn"},
			args...),
	}), grpc
}

// startThanosQuery starts Thanos Store and Thanos Query on a bucket, and returns the latter.
func startThanosQuery(t *testing.T, dir, bucket, prefix string, queryArgs ...string) *process.Process {
	t.Helper()
	_, grpc := startThanos(t, filepath.Join(dir, "store"), "store", objstoreFlag(t, bucket, prefix),
		"--data-dir="+filepath.Join(dir, "store", "data"))
	p, _ := startThanos(t, filepath.Join(dir, "query"), "query", append(queryArgs, "--endpoint="+grpc)...)
	return p
}

// startThanosReader starts Thanos Store and Thanos Query on a bucket, and waits until they return
// series. It returns a client for Thanos Query.
func startThanosReader(t *testing.T, dir, bucket, prefix string, queryArgs ...string) *client.Client {
	t.Helper()
	p := startThanosQuery(t, dir, bucket, prefix, queryArgs...)
	c := newClient(t, p.URL, "")
	poll.Until(t, func() error {
		var got []client.Series
		err := c.Query(t.Context(), `{__name__=~".+"}[6h]`, begin+span-1, &got)
		if err == nil && len(got) == 0 {
			err = errors.New("thanos query returns no series")
		}
		return err
	}, waitTimeout, pollInterval)
	return c
}
