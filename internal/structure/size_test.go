package structure

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var printSize = flag.Bool("size", false, "Print the lines of product code, in total and by top-level directory.")

// nonProductDirs hold code that only tests, benchmarks and deployment tools use.
var nonProductDirs = []string{"test/", "loadtest/", "deploy/", "chunkstore/bucket/buckettest/"}

// maxPackageLines limits the product code in the directory of one package. A larger package almost
// always has more than one responsibility.
const maxPackageLines = 4500

// assemblyPackageLimits holds lower limits for packages that only configure and connect other packages.
var assemblyPackageLimits = map[string]int{
	"cmd/duramen/app": 2500,
	"querier":         1000,
}

// productLines returns the number of lines of product code in each directory, excluding its
// subdirectories. Blank lines and comments do not count, so that a size limit never rewards dense code.
// Tests, generated files and nonProductDirs do not count either.
func productLines(t *testing.T) map[string]int {
	t.Helper()
	lines := map[string]int{}
	forEachFile(t, func(file string, data []byte) {
		if !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") || isGenerated(data) {
			return
		}
		if slices.ContainsFunc(nonProductDirs, func(dir string) bool { return strings.HasPrefix(file, dir) }) {
			return
		}

		for line := range strings.Lines(string(data)) {
			if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "//") {
				lines[path.Dir(file)]++
			}
		}
	})
	return lines
}

func TestPackagesStayWithinSizeLimits(t *testing.T) {
	lines := productLines(t)
	for dir := range assemblyPackageLimits {
		require.Contains(t, lines, dir, "a size limit refers to a package that does not exist")
	}

	for dir, n := range lines {
		if limit := cmp.Or(assemblyPackageLimits[dir], maxPackageLines); n > limit {
			t.Errorf("%s has %d lines of product code, limit is %d: move a responsibility to its own package",
				dir, n, limit)
		}
	}
}

// TestPrintSize prints the report of `make size`.
func TestPrintSize(t *testing.T) {
	if !*printSize {
		t.Skip("run `make size` to print the report")
	}

	sums := map[string]int{}
	for dir, n := range productLines(t) {
		top, _, _ := strings.Cut(dir, "/")
		sums[top] += n
		sums["total"] += n
	}

	largestFirst := func(a, b string) int { return cmp.Or(cmp.Compare(sums[b], sums[a]), cmp.Compare(a, b)) }
	for _, name := range slices.SortedFunc(maps.Keys(sums), largestFirst) {
		fmt.Printf("%7d %s\n", sums[name], name)
	}
}
