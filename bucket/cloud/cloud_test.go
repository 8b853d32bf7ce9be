package cloud

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/offline"
)

// The tests in this file cover responses that the emulators do not send. `make suites ONLY=clouds` runs the
// acceptance suite.

func TestMain(m *testing.M) {
	offline.Isolate()
	os.Exit(m.Run())
}

// open returns a client of the service whose requests go to handler, and a count of the requests.
func open(t *testing.T, service string, handler http.HandlerFunc) (*Bucket, *atomic.Int32) {
	t.Helper()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		handler(w, r)
	}))
	t.Cleanup(server.Close)

	b, err := NewGCS(GCSConfig{BucketName: "metrics", Endpoint: server.URL})
	if service == "azure" {
		b, err = NewAzure(AzureConfig{
			AccountName: "account", ContainerName: "metrics", AccountKey: "a2V5", Endpoint: server.URL,
		})
	}
	require.NoError(t, err)
	return b, &requests
}

// respond returns a handler with a fixed response. The code is the Azure error code.
func respond(status int, code, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Ms-Error-Code", code)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func TestOnlyMissingObjectIsNotFound(t *testing.T) {
	for _, c := range []struct {
		service  string
		handler  http.HandlerFunc
		notFound bool
	}{
		{"gcs", respond(404, "", `{"error": {"code": 404, "message": "No such object: metrics/key"}}`), true},
		{"gcs", respond(404, "", `{"error": {"code": 404, "message": "The specified bucket does not exist."}}`), false},
		{"gcs", respond(403, "", `{"error": {"code": 403, "message": "Permission denied."}}`), false},
		{"azure", respond(404, "BlobNotFound", ""), true},
		{"azure", respond(404, "ContainerNotFound", ""), false},
		{"azure", respond(404, "", "<html>a proxy</html>"), false},
		{"azure", respond(403, "AuthorizationPermissionMismatch", ""), false},
	} {
		b, _ := open(t, c.service, c.handler)
		_, getErr := b.Get(t.Context(), "key")
		_, statErr := b.Stat(t.Context(), "key")
		deleteErr := b.Delete(t.Context(), "key")
		if c.notFound {
			require.ErrorIs(t, getErr, bucket.ErrNotFound)
			require.ErrorIs(t, statErr, bucket.ErrNotFound)
			require.NoError(t, deleteErr)
			continue
		}
		for _, err := range []error{getErr, statErr, deleteErr} {
			require.ErrorContains(t, err, b.Name())
			require.NotErrorIs(t, err, bucket.ErrNotFound)
		}
	}
}

func TestPreconditionFailureIsErrExists(t *testing.T) {
	for _, service := range []string{"gcs", "azure"} {
		b, _ := open(t, service, respond(412, "ConditionNotMet", ""))
		require.ErrorIs(t, b.PutIfAbsent(t.Context(), "key", []byte("x")), bucket.ErrExists, service)
	}
}

func TestOnlyPutIfAbsentIsNotRetried(t *testing.T) {
	for _, service := range []string{"gcs", "azure"} {
		b, requests := open(t, service, respond(503, "ServerBusy", ""))
		require.ErrorContains(t, b.PutIfAbsent(t.Context(), "key", []byte("x")), "503")
		require.EqualValues(t, 1, requests.Swap(0), service)
		require.ErrorContains(t, b.Put(t.Context(), "key", http.NoBody, 0), "503")
		require.EqualValues(t, 4, requests.Load(), service)
	}
}

func TestRangeResponses(t *testing.T) {
	for _, service := range []string{"gcs", "azure"} {
		b, _ := open(t, service, respond(416, "InvalidRange", ""))
		r, err := b.GetRange(t.Context(), "key", 10, 1)
		require.NoError(t, err, service)
		require.Equal(t, http.NoBody, r)

		b, _ = open(t, service, respond(200, "", "the whole object"))
		_, err = b.GetRange(t.Context(), "key", 4, 5)
		require.ErrorContains(t, err, "Content-Range", service)
	}
}

func TestShortDownloadFails(t *testing.T) {
	for _, service := range []string{"gcs", "azure"} {
		read := func(contentRange, contentLength string) error {
			b, _ := open(t, service, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Range", contentRange)
				w.Header().Set("Content-Length", contentLength)
				respond(206, "", "abc")(w, r)
			})
			r, err := b.GetRange(t.Context(), "key", 4, 5)
			if err != nil {
				return err
			}
			defer r.Close()
			_, err = io.ReadAll(r)
			return err
		}
		require.NoError(t, read("bytes 4-6/7", "3"), service)
		require.ErrorContains(t, read("bytes 4-6/100", "3"), "Content-Range", service)
		require.ErrorIs(t, read("bytes 4-8/100", "5"), io.ErrUnexpectedEOF, service)
	}
}

func TestListMergesPrefixesIntoEachPage(t *testing.T) {
	item := func(name string) string { return fmt.Sprintf(`{"name": %q, "updated": "2026-01-01T00:00:00Z"}`, name) }
	pages := map[string]string{
		"":  `{"items": [` + item("t/") + "," + item("t/b") + `], "prefixes": ["t/a/", "t/c/"], "nextPageToken": "1"}`,
		"1": `{"nextPageToken": "2"}`,
		"2": `{"items": [` + item("t/d") + `], "prefixes": ["t/c/"]}`,
	}
	b, _ := open(t, "gcs", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, pages[r.FormValue("pageToken")])
	})
	require.Equal(t, []string{"t/a/", "t/b", "t/c/", "t/d"}, buckettest.Keys(t, b, "t/", false))
}

func TestListRejectsOtherDocuments(t *testing.T) {
	for _, service := range []string{"gcs", "azure"} {
		b, _ := open(t, service, respond(200, "", "<html>a proxy</html>"))
		require.Error(t, b.List(t.Context(), "", true, func(bucket.Object) error { return nil }), service)
	}
}

func TestProbeRejectsHierarchicalNamespace(t *testing.T) {
	b, _ := open(t, "azure", func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead {
			w.Header().Set("X-Ms-Resource-Type", "file")
			return
		}
		respond(409, "BlobAlreadyExists", "")(w, r)
	})
	require.ErrorContains(t, bucket.Probe(t.Context(), b), "hierarchical namespace")
}

// The token endpoint rejects the key, so that no request leaves the machine.
func TestGCSUsesApplicationDefaultCredentials(t *testing.T) {
	tokens := httptest.NewServer(respond(400, "", `{"error": "invalid_grant"}`))
	defer tokens.Close()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	account, err := json.Marshal(map[string]string{
		"type": "service_account", "client_email": "a@example.com", "token_uri": tokens.URL,
		"private_key": string(keyPEM),
	})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "key.json")
	t.Setenv("GOOGLE_APPLICATION_CREDENTIALS", file)
	cfg := GCSConfig{BucketName: "metrics", Endpoint: "https://127.0.0.1:1"}

	_, err = NewGCS(cfg)
	require.ErrorContains(t, err, "key.json")

	require.NoError(t, os.WriteFile(file, account, 0o600))
	b, err := NewGCS(cfg)
	require.NoError(t, err)
	_, err = b.Stat(t.Context(), "key")
	require.ErrorContains(t, err, "invalid_grant")
}

func TestAzureUsesCredentialChainWithoutKey(t *testing.T) {
	t.Setenv("AZURE_STORAGE_KEY", "")
	t.Setenv("AZURE_TOKEN_CREDENTIALS", "WorkloadIdentityCredential") // Keeps the chain off the network.
	t.Setenv("AZURE_CLIENT_ID", "")
	b, err := NewAzure(AzureConfig{AccountName: "account", ContainerName: "metrics"})
	require.NoError(t, err)
	require.Equal(t, "Azure container https://account.blob.core.windows.net/metrics", b.Name())

	b, err = NewAzure(AzureConfig{AccountName: "account", ContainerName: "metrics", Endpoint: "https://127.0.0.1:1"})
	require.NoError(t, err)
	_, err = b.Stat(t.Context(), "key")
	require.ErrorContains(t, err, "WorkloadIdentityCredential")
}

func TestValidate(t *testing.T) {
	require.NoError(t, (&GCSConfig{BucketName: "my_metrics.example"}).Validate())
	valid := AzureConfig{AccountName: "account", ContainerName: "metrics", AccountKey: "a2V5cw=="}
	require.NoError(t, valid.Validate())

	err := (&GCSConfig{Endpoint: "storage.example"}).Validate()
	require.ErrorContains(t, err, "bucket_name must be")
	require.ErrorContains(t, err, "endpoint must be")

	err = (&AzureConfig{ContainerName: "a/b", AccountKey: "<hidden>", Endpoint: "https://host/?sig=hidden"}).Validate()
	for _, key := range []string{"account_name", "container_name", "account_key", "endpoint"} {
		require.ErrorContains(t, err, key+" must be")
	}
	require.NotContains(t, err.Error(), "hidden")
}
