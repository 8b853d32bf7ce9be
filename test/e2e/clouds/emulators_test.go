// Package clouds tests the GCS and Azure backends against fake-gcs-server and Azurite. The tests
// run only with -clouds.emulators, which `make suites ONLY=clouds` sets after it has installed both.
package clouds

import (
	"crypto/rand"
	"encoding/base64"
	"flag"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/repo"
)

var useEmulators = flag.Bool("clouds.emulators", false, "Run the tests. They need the emulators in ./bin.")

const account = "duramen"

var accountKey = base64.StdEncoding.EncodeToString([]byte("duramen-test-key"))

// emulator is a running emulator of one service.
type emulator struct {
	address string
	// create creates the named bucket.
	create func(t *testing.T, name string)
	// url and flags select a bucket at address, which may be that of a proxy.
	url   func(address, name string) string
	flags func(name string) []string
}

func (e emulator) newBucket(t *testing.T) string {
	t.Helper()
	name := strings.ToLower(rand.Text())
	e.create(t, name)
	return name
}

// forEachEmulator runs test once for each service.
func forEachEmulator(t *testing.T, test func(*testing.T, emulator)) {
	if !*useEmulators {
		t.Skip("run `make suites ONLY=clouds`")
	}
	t.Run("gcs", func(t *testing.T) { test(t, startGCS(t)) })
	t.Run("azure", func(t *testing.T) { test(t, startAzurite(t)) })
}

// start runs a program from ./bin with its port as the last argument, and returns its address.
func start(t *testing.T, program string, args ...string) string {
	t.Helper()
	root, err := repo.Root()
	require.NoError(t, err)
	port, err := process.FreePort()
	require.NoError(t, err)
	p, err := process.Start(process.Spec{
		Name: program, Binary: filepath.Join(root, "bin", program), Dir: t.TempDir(),
		Args: append(args, strconv.Itoa(port)),
	})
	require.NoError(t, err)
	t.Cleanup(func() { processtest.Cleanup(t, p) })

	// Azurite has no path that returns 200 without credentials.
	address := fmt.Sprintf("127.0.0.1:%d", port)
	poll.Until(t, func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	}, processtest.StartTimeout, 50*time.Millisecond)
	return address
}

func startGCS(t *testing.T) emulator {
	t.Helper()
	address := start(t, "fake-gcs-server", "-backend=memory", "-scheme=http", "-host=127.0.0.1", "-log-level=error",
		"-port")
	return emulator{
		address: address,
		create: func(t *testing.T, name string) {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+"/storage/v1/b",
				strings.NewReader(`{"name": "`+name+`"}`))
			require.NoError(t, err)
			resp, err := http.DefaultClient.Do(req)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, http.StatusOK, resp.StatusCode)
		},
		url: func(address, name string) string { return "gs://" + name + "?endpoint=http://" + address },
		flags: func(name string) []string {
			return []string{
				"-bucket.backend=gcs", "-bucket.gcs.bucket-name=" + name, "-bucket.gcs.endpoint=http://" + address,
			}
		},
	}
}

func startAzurite(t *testing.T) emulator {
	t.Helper()
	t.Setenv("AZURITE_ACCOUNTS", account+":"+accountKey)
	t.Setenv("AZURE_STORAGE_KEY", accountKey)
	address := start(t, ".azurite/node_modules/.bin/azurite-blob", "--inMemoryPersistence", "--disableTelemetry",
		"--skipApiVersionCheck", "--silent", "--blobHost", "127.0.0.1", "--blobPort")
	endpoint := func(address string) string { return "http://" + address + "/" + account }
	return emulator{
		address: address,
		create: func(t *testing.T, name string) {
			key, err := container.NewSharedKeyCredential(account, accountKey)
			require.NoError(t, err)
			client, err := container.NewClientWithSharedKeyCredential(endpoint(address)+"/"+name, key, nil)
			require.NoError(t, err)
			_, err = client.Create(t.Context(), nil)
			require.NoError(t, err)
		},
		url: func(address, name string) string {
			return "azure://" + name + "?account_name=" + account + "&endpoint=" + endpoint(address)
		},
		flags: func(name string) []string {
			return []string{
				"-bucket.backend=azure", "-bucket.azure.account-name=" + account,
				"-bucket.azure.container-name=" + name, "-bucket.azure.account-key=" + accountKey,
				"-bucket.azure.endpoint=" + endpoint(address),
			}
		},
	}
}
