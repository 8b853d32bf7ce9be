package main

import (
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

var runTenants = command("tenants")

// startTenantsServer starts a fake server that returns a fixed response, and returns its URL. The tests in
// test/e2e/ctl use real servers.
func startTenantsServer(t *testing.T, status int, body string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/ingester/tenants" {
			status = http.StatusNotFound
		}
		w.WriteHeader(status)
		_, _ = w.Write([]byte(body)) // A failed write surfaces in the client.
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestListServerTenants(t *testing.T) {
	const body = `{"tenants":[
 {"tenant":"a","state":"open","corrupt":false,"series":12,"samples_per_second":0.25,"local_blocks":3,"unshipped_blocks":1},
 {"tenant":"b","state":"closed","corrupt":false,"series":0,"samples_per_second":0,"local_blocks":0,"unshipped_blocks":0}]}`
	code, out, errs := runTenants(t, "-url="+startTenantsServer(t, 200, body))
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, ""+
		"TENANT  STATE   SERIES  SAMPLES/S  LAST WRITE  LAST FLUSH  OLDEST IN MEMORY  LOCAL BLOCKS  NOT UPLOADED\n"+
		"a       open    12      0.2        –           –           –                 3             1\n"+
		"b       closed  0       0.0        –           –           –                 0             0\n", out)
	_, out, _ = runTenants(t, "-url="+startTenantsServer(t, 200, body), "-format=json")
	require.JSONEq(t, body, out)
	code, out, errs = runTenants(t,
		"-url="+startTenantsServer(t, 200, `{"tenants":[{"tenant":"a","state":"open","corrupt":true}]}`))
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, out, "open, corrupt")
	require.Contains(t, errs, "tenant a:")
	for _, url := range []string{
		startTenantsServer(t, 200, "<html>"), startTenantsServer(t, 200, "{}"),
		startTenantsServer(t, 503, "starting"), "http://127.0.0.1:1",
	} {
		code, _, _ = runTenants(t, "-url="+url)
		require.Equal(t, cli.ExitFailed, code, url)
	}
	for _, args := range [][]string{{"x"}, {"-format=csv"}, {"-url=x"}, {"-bucket=a", "-config=b"}} {
		code, _, _ = runTenants(t, args...)
		require.Equal(t, cli.ExitUsage, code, args)
	}

	// The last write was 100 hours ago. The last flush is in the future, which counts as now.
	at := func(d time.Duration) string { return time.Now().Add(d).Format(time.RFC3339) }
	_, out, _ = runTenants(t, "-url="+startTenantsServer(t, 200,
		`{"tenants":[{"last_append":"`+at(-100*time.Hour)+`","last_flush":"`+at(time.Hour)+`"}]}`))
	require.Regexp(t, ` 100h\d+m\d+s ago +0s ago `, out)
}

func TestListBucketTenants(t *testing.T) {
	dir := t.TempDir()
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	for i, end := range []int64{7_200_000, 14_400_000} {
		_, err = owner.Add(t.Context(), "a", manifest.Block{
			ULID:      ulid.MustNew(uint64(i), ulid.DefaultEntropy()),
			MinTime:   end - 7_200_000,
			MaxTime:   end,
			Level:     1,
			Samples:   1500,
			SizeBytes: 1 << 20,
		})
		require.NoError(t, err)
	}
	code, out, errs := runTenants(t, "-bucket="+dir)
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, ""+
		"TENANT  VERSION  BLOCKS  SAMPLES  SIZE      FROM              TO                REMOVED  LOST RANGES  STATE\n"+
		"a       2        2       3000     2.00 MiB  1970-01-01 00:00  1970-01-01 04:00  0        0           "+
		" readable\n", out)

	require.NoError(t, bkt.PutIfAbsent(t.Context(), manifest.Key("b", 1), []byte("broken")))
	code, out, errs = runTenants(t, "-bucket="+dir, "-format=json")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, manifest.Key("b", 1))
	var response struct {
		Tenants []struct {
			Samples int
			Error   string
		}
	}
	require.NoError(t, json.Unmarshal([]byte(out), &response))
	require.Len(t, response.Tenants, 2)
	require.Equal(t, 3000, response.Tenants[0].Samples)
	require.Contains(t, response.Tenants[1].Error, "decode manifest")
	code, _, _ = runTenants(t, "-bucket="+dir+"/missing")
	require.Equal(t, cli.ExitFailed, code)
}
