package web

import (
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPagesAreBuiltFromTheirSources fails if src/ was changed without running `make web`. It does
// not need Node.js.
func TestPagesAreBuiltFromTheirSources(t *testing.T) {
	var sources []string
	require.NoError(t, filepath.WalkDir("src", func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			sources = append(sources, path)
		}
		return err
	}))
	sort.Slice(sources, func(i, j int) bool { // same order as build.mjs: by path element
		a, b := strings.Split(sources[i], "/"), strings.Split(sources[j], "/")
		for k := range min(len(a), len(b)) {
			if a[k] != b[k] {
				return a[k] < b[k]
			}
		}
		return len(a) < len(b)
	})
	sum := sha256.New()
	for _, name := range append([]string{"package.json", "package-lock.json", "build.mjs", "tsconfig.json"},
		sources...) {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		_, _ = sum.Write([]byte(name + "\n" + string(text) + "\n"))
	}
	built, err := os.ReadFile("dist/sources.sha256")
	require.NoError(t, err)
	require.Equal(t, hex.EncodeToString(sum.Sum(nil)), strings.TrimSpace(string(built)),
		"run `make web` and commit web/dist")
}

func TestFiles(t *testing.T) {
	get := func(h http.Handler, path string, header ...string) *http.Response {
		r := httptest.NewRequest(http.MethodGet, path, nil)
		for i := 0; i < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w.Result()
	}
	plain := get(Page(), "/")
	text, err := io.ReadAll(plain.Body)
	require.NoError(t, err)
	require.Contains(t, string(text), `src="assets/main.js"`)
	require.Equal(t, "text/html; charset=utf-8", plain.Header.Get("Content-Type"))
	require.Contains(t, plain.Header.Get("Content-Security-Policy"), "default-src 'none'")

	gzipped := get(Assets(), "/assets/main.js", "Accept-Encoding", "gzip, br")
	z, err := gzip.NewReader(gzipped.Body)
	require.NoError(t, err)
	script, err := io.ReadAll(z)
	require.NoError(t, err)
	want, err := os.ReadFile("dist/main.js")
	require.NoError(t, err)
	require.Equal(t, string(want), string(script))

	again := get(Assets(), "/assets/main.js", "Accept-Encoding", "gzip", "If-None-Match", gzipped.Header.Get("ETag"))
	require.Equal(t, http.StatusNotModified, again.StatusCode)
	require.Equal(t, http.StatusNotFound, get(Assets(), "/assets/other.js").StatusCode)
}
