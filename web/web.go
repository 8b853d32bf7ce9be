// Package web serves the web UI, in which users explore their metrics and operators inspect the
// cluster. It embeds the files that are built from src/ and sets their security and caching
// headers. StartPage and Page serve the HTML document, and Assets serves the scripts and styles.
// The UI gets its data from the JSON endpoints of other packages.
package web

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/hex"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"
)

//go:embed dist
var dist embed.FS

// policy is the Content-Security-Policy of the web UI. It lets a page load resources and send
// requests only to its own origin. It also forbids scripts to write HTML, so that untrusted label
// names and values are always shown as text.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; style-src-attr 'unsafe-inline'; connect-src " +
	"'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; " +
	"require-trusted-types-for 'script'; trusted-types 'none'"

// addSlash is a script that reloads the page with a slash at the end of its path. The referrer check
// prevents an endless loop behind a proxy that redirects to remove the slash again.
const addSlash = `{const l=location;if(!l.pathname.endsWith("/")&&document.referrer!==l.href.split("#")[0])` +
	`l.replace(l.origin+l.pathname+"/"+l.search+l.hash)}`

// Page returns a handler that serves the HTML document shared by all web UI pages other than the
// start page. The document uses relative links, so its URL must be exactly one path segment below
// the root.
func Page() http.Handler { return newFile("index.html", read("index.html"), policy) }

// StartPage returns the handler that serves the UI's HTML document at the root path.
//
// The document has a script that adds a missing trailing slash to the browser's URL. Behind a
// reverse proxy, relative links work from /duramen/ but not from /duramen, and the server sees both
// paths as /. The script is inline because a link to a script file would break in the same way.
func StartPage() http.Handler {
	document := bytes.Replace(read("index.html"), []byte("<title>"),
		[]byte("<script>"+addSlash+"</script>\n<title>"), 1)
	sum := sha256.Sum256([]byte(addSlash))
	allowed := "script-src 'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
	return newFile("index.html", document, strings.Replace(policy, "script-src", allowed, 1))
}

// Assets serves the embedded scripts, styles and other files of the web UI. It looks up a file by
// the last element of the URL path.
func Assets() http.Handler {
	files := map[string]http.Handler{}
	entries, _ := dist.ReadDir("dist") // cannot fail for an embedded directory
	for _, e := range entries {
		files[e.Name()] = newFile(e.Name(), read(e.Name()), policy)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if f, ok := files[path.Base(r.URL.Path)]; ok {
			f.ServeHTTP(w, r)
			return
		}
		http.NotFound(w, r)
	})
}

// file serves one embedded file over HTTP. The file is compressed on the first request that accepts
// gzip.
type file struct {
	name    string
	plain   []byte
	etag    string
	policy  string // Content-Security-Policy
	gzipped func() []byte
}

// read returns the content of an embedded file.
func read(name string) []byte {
	content, _ := dist.ReadFile("dist/" + name) // The tests request every file.
	return content
}

func newFile(name string, plain []byte, policy string) *file {
	sum := sha256.Sum256(plain)
	etag := `"` + hex.EncodeToString(sum[:8]) + `"`
	return &file{name: name, plain: plain, etag: etag, policy: policy, gzipped: sync.OnceValue(func() []byte {
		var b bytes.Buffer
		z, _ := gzip.NewWriterLevel(&b, gzip.BestCompression) // cannot fail for a valid level
		_, _ = z.Write(plain)                                 // cannot fail for a bytes.Buffer
		_ = z.Close()
		return b.Bytes()
	})}
}

// ServeHTTP responds with the file, or with 304 Not Modified if the browser's ETag matches.
// Browsers must revalidate every time, because file names stay the same across versions.
func (f *file) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Type", mime.TypeByExtension(path.Ext(f.name)))
	h.Set("Content-Security-Policy", f.policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-cache")
	h.Set("Vary", "Accept-Encoding")

	body, etag := f.plain, f.etag
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		body, etag = f.gzipped(), strings.TrimSuffix(f.etag, `"`)+`-gzip"`
	}
	h.Set("ETag", etag)
	http.ServeContent(w, r, f.name, time.Time{}, bytes.NewReader(body))
}
