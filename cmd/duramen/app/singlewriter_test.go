package app

import (
	"bytes"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/s3test"
)

// TestBucketWithoutConditionalWrites covers S3 servers that reject or ignore If-None-Match. Startup
// must fail unless bucket.single_writer is set. With that setting, manifests must still be written.
func TestBucketWithoutConditionalWrites(t *testing.T) {
	server := s3test.Start(t, s3test.Options{})
	name := server.NewBucket(t)
	proxy := faultproxy.Start(t, server.Address(), nil)
	args := []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + proxy.Address(), "-bucket.s3.insecure",
		"-bucket.s3.bucket-name=" + name,
		"-bucket.s3.region=" + s3test.Region, "-bucket.s3.access-key-id=" + s3test.AccessKey,
		"-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}
	conditional := func(f faultproxy.Fault) faultproxy.Plan {
		return func(r faultproxy.Request) faultproxy.Fault {
			if r.Header.Get("If-None-Match") == "" {
				return faultproxy.Pass()
			}
			return f
		}
	}
	for _, fault := range []faultproxy.Fault{faultproxy.Unconditional(), faultproxy.S3Error(501, "NotImplemented")} {
		proxy.SetPlan(conditional(fault))
		a, err := New(testConfig(t.TempDir(), args...), &bytes.Buffer{})
		require.NoError(t, err)
		err = a.Run(t.Context())
		require.ErrorIs(t, err, bucket.ErrUnconditional, fault.Name)
		require.ErrorContains(t, err, "bucket.single_writer")
	}

	dir, now := t.TempDir(), time.Now().Add(-10*time.Second)
	for i := range 2 {
		n := startNode(t, testConfig(dir, append(args, "-bucket.single-writer")...))
		require.Contains(t, n.log.String(), "does not support conditional writes (put-if-absent)")
		require.Less(t, n.push("/api/v1/push", "", "up", float64(i), now.Add(time.Duration(i)*time.Second)).status, 300)
		res := n.do(http.MethodPost, "/ingester/flush?tenant=anonymous&wait=true", nil)
		require.Equal(t, http.StatusOK, res.status, res.body)
		n.stop()
	}
	versions, err := filepath.Glob(filepath.Join(server.BucketDir(name), "anonymous", "duramen", "manifest", "*"))
	require.NoError(t, err)
	require.Len(t, versions, 2)
	require.True(t, strings.HasSuffix(versions[1], "2"), versions)
	fresh := startNode(t, testConfig(t.TempDir(), append(args, "-bucket.single-writer")...))
	require.Equal(t, "1", fresh.query("", "up", now.Add(time.Second)))
}
