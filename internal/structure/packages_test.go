// Package structure contains tests that enforce the structure of the repository. They check that
// every package is documented, that imports follow the layering, that no code uses global
// registries, and that links in the documentation resolve. The package has no production code.
// Rules that a linter can check are in .golangci.yml.
package structure

import (
	"bytes"
	"encoding/json"
	"errors"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/duramendb/duramen"

// root is the path of the repository root, relative to this package's directory, in which go test
// runs.
const root = "../.."

// goPackage holds the fields of the `go list -json` output that the tests use.
type goPackage struct {
	ImportPath   string
	Dir          string
	Name         string
	GoFiles      []string
	Imports      []string
	TestImports  []string
	XTestImports []string
}

// path returns the import path relative to the module, or "" for the module root.
func (p *goPackage) path() string {
	return strings.TrimPrefix(strings.TrimPrefix(p.ImportPath, module), "/")
}

func listPackages(t *testing.T) []goPackage {
	t.Helper()
	cmd := exec.Command("go", "list", "-e", "-json", "./...")
	cmd.Dir = root
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	var packages []goPackage
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p goPackage
		err := d.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		packages = append(packages, p)
	}
	require.NotEmpty(t, packages)
	return packages
}

func TestEveryPackageHasDocComment(t *testing.T) {
	for _, p := range listPackages(t) {
		if len(p.GoFiles) == 0 {
			continue // A package with only tests cannot be imported.
		}
		doc := packageDoc(t, p)
		want := "Package " + p.Name + " "
		if p.Name == "main" {
			want = "Command " + filepath.Base(p.Dir) + " "
		}
		if !strings.HasPrefix(doc, want) {
			t.Errorf("%s: package comment must begin with %q", p.ImportPath, want)
		}
		if strings.Count(doc+" ", ". ") < 2 || len(doc) < 120 {
			t.Errorf("%s: package comment is too short; state the responsibility and the main entry points: %s",
				p.ImportPath, doc)
		}
	}
}

// packageDoc returns the package's complete doc comment as one line. It parses the files, because
// go list returns only the first sentence.
func packageDoc(t *testing.T, p goPackage) string {
	t.Helper()
	var doc strings.Builder
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name),
			nil, parser.PackageClauseOnly|parser.ParseComments)
		require.NoError(t, err)
		doc.WriteString(file.Doc.Text())
	}
	return strings.Join(strings.Fields(doc.String()), " ")
}

// services lists the packages that must not import each other. They communicate through ingesterapi
// and small interfaces.
var services = []string{"distributor", "ingester", "querier", "compactor", "ruler", "alertmanager", "storegateway"}

// layers lists the source directories from the highest layer to the lowest. A package may import
// only from its own directory tree and from lower layers.
var layers = [][]string{
	{"deploy"},
	{"test"},
	{"cmd"},
	{"admin"},
	services,
	{"ring", "chunkstore", "web", "deploy/prometheus"},
	{"bucket", "protocol"},
	{"chunkstore/codec"},
	{"tenant"},
	{"internal"},
}

// layerOf returns the index in layers of the package with the given path, and the longest directory
// entry that contains the package.
func layerOf(path string) (layer int, dir string, ok bool) {
	best := -1
	for i, dirs := range layers {
		for _, f := range dirs {
			if (path == f || strings.HasPrefix(path, f+"/")) && len(f) > best {
				best, layer, dir, ok = len(f), i, f, true
			}
		}
	}
	return layer, dir, ok
}

func TestImportsPointDownward(t *testing.T) {
	for _, p := range listPackages(t) {
		layer, dir, ok := layerOf(p.path())
		require.True(t, ok, "%s is not in any layer: add its directory to the layers variable", p.ImportPath)
		for _, imported := range p.Imports {
			if !strings.HasPrefix(imported, module+"/") {
				continue
			}
			importedLayer, importedDir, known := layerOf(strings.TrimPrefix(imported, module+"/"))
			require.True(t, known, "%s imports %s, which is not in any layer", p.ImportPath, imported)
			if layer >= importedLayer && dir != importedDir {
				t.Errorf("%s imports %s: a package may import only from lower layers, and services must not "+
					"import each other", p.ImportPath, imported)
			}
		}
	}
}

// TestTestsImportNoOtherService checks that the tests of a service do not import another service.
// They must use real packages from lower layers and fakes for other services. A test that needs two
// services belongs in cmd or test/e2e.
func TestTestsImportNoOtherService(t *testing.T) {
	for _, p := range listPackages(t) {
		_, dir, _ := layerOf(p.path())
		if !slices.Contains(services, dir) {
			continue
		}
		for _, imported := range slices.Concat(p.TestImports, p.XTestImports) {
			_, importedDir, known := layerOf(strings.TrimPrefix(imported, module+"/"))
			if known && strings.HasPrefix(imported, module+"/") && slices.Contains(services, importedDir) {
				if dir != importedDir {
					t.Errorf("tests of %s import %s", p.ImportPath, imported)
				}
			}
		}
	}
}

func TestModuleHasNoReplace(t *testing.T) {
	for _, name := range []string{"go.mod", "tools/go.mod"} {
		data, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		for line := range strings.Lines(string(data)) {
			require.False(t, strings.HasPrefix(line, "replace"),
				"%s: %s: `go install` rejects modules with replace directives", name, line)
		}
	}
}
