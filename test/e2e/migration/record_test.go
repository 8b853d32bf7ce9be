package migration

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

var recordFlag = flag.Bool("e2e.record", false,
	"Regenerate testdata from the buckets and query results of Thanos and Cortex.")

// record saves a bucket directory written by Thanos or Cortex, and that system's query results, to
// testdata. TestOpenRecorded uses these recordings. record does nothing unless -e2e.record is set.
func record(t *testing.T, name, bucket string, c *client.Client) {
	t.Helper()
	if !*recordFlag {
		return
	}
	dir := filepath.Join("testdata", name)
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.CopyFS(filepath.Join(dir, "bucket"), os.DirFS(bucket)))
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	require.NoError(t, json.NewEncoder(z).Encode(runQueries(t, c, begin, begin+querySpan).hashed()))
	require.NoError(t, z.Close())
	require.NoError(t, os.WriteFile(filepath.Join(dir, "answers.json.gz"), b.Bytes(), 0o644))
}

// loadRecorded reads the query results that record saved.
func loadRecorded(t *testing.T, name string) (a queryResults) {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", name, "answers.json.gz"))
	require.NoError(t, err)
	defer f.Close()
	z, err := gzip.NewReader(f)
	require.NoError(t, err)
	require.NoError(t, json.NewDecoder(z).Decode(&a))
	return a
}

// hashed returns a copy of the results in which raw samples are replaced by their hash, to keep
// testdata small. The result of the first selector, which contains all samples, is kept in full.
func (a queryResults) hashed() queryResults {
	out := queryResults{}
	for key, lines := range a {
		if strings.HasPrefix(key, rawSamplesKey("")) && key != rawSamplesKey(selectors[0]) {
			sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
			lines = []string{hex.EncodeToString(sum[:])}
		}
		out[key] = lines
	}
	return out
}
