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
)

var printSize = flag.Bool("size", false, "Print the lines of product code, by directory and by package.")

// nonProductDirs hold code that only tests, benchmarks and deployment tools use.
var nonProductDirs = []string{"test/", "deploy/", "bucket/buckettest/"}

func isProduct(file string) bool {
	return !slices.ContainsFunc(nonProductDirs, func(dir string) bool { return strings.HasPrefix(file, dir) })
}

// largestPackages is the number of packages that the report lists.
const largestPackages = 10

// productLines returns the number of lines of product code in each directory, excluding its
// subdirectories. Blank lines and comments do not count, so that the report never rewards dense code.
// Tests, generated files and nonProductDirs do not count either.
func productLines(t *testing.T) map[string]int {
	t.Helper()
	lines := map[string]int{}
	forEachFile(t, func(file string, data []byte) {
		if !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") || isGenerated(data) {
			return
		}
		if !isProduct(file) {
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

// TestPrintSize prints the report of `make size`.
func TestPrintSize(t *testing.T) {
	if !*printSize {
		t.Skip("run `make size` to print the report")
	}

	packages := productLines(t)
	sums := map[string]int{}
	for dir, n := range packages {
		top, _, _ := strings.Cut(dir, "/")
		sums[top] += n
		sums["total"] += n
	}

	printLargest(sums, len(sums))
	fmt.Println("\nLargest packages:")
	printLargest(packages, largestPackages)
}

// printLargest prints the n entries with the most lines, in descending order.
func printLargest(lines map[string]int, n int) {
	largestFirst := func(a, b string) int { return cmp.Or(cmp.Compare(lines[b], lines[a]), cmp.Compare(a, b)) }
	for _, name := range slices.SortedFunc(maps.Keys(lines), largestFirst)[:n] {
		fmt.Printf("%7d %s\n", lines[name], name)
	}
}
