package structure

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

//go:generate go test . -run TestCodeMapListsAllPackages -update

var update = flag.Bool("update", false, "Regenerate the table of packages in the code map.")

const (
	codeMapPath = root + "/docs/development/code-map.md"
	// packageTableHeader starts the generated table, which ends the page.
	packageTableHeader = "| Package | Responsibility |\n|---|---|\n"
)

// TestCodeMapListsAllPackages checks that the code map has the first sentence of each package comment.
func TestCodeMapListsAllPackages(t *testing.T) {
	page, err := os.ReadFile(codeMapPath)
	require.NoError(t, err)
	text, table, found := strings.Cut(string(page), packageTableHeader)
	require.True(t, found, "the code map has no table of packages")

	var want strings.Builder
	for _, p := range listPackages(t) {
		if len(p.GoFiles) == 0 || !isProduct(p.path()+"/") {
			continue
		}
		sentence, _, _ := strings.Cut(packageDoc(t, p), ". ")
		words := strings.SplitN(sentence, " ", 3) // "Package", its name, and its responsibility
		require.Len(t, words, 3, "%s has no package comment", p.path())
		fmt.Fprintf(&want, "| [`%s`](../../%[1]s) | %s%s. |\n", p.path(), strings.ToUpper(words[2][:1]), words[2][1:])
	}

	if *update {
		require.NoError(t, os.WriteFile(codeMapPath, []byte(text+packageTableHeader+want.String()), 0o644))
		return
	}
	require.Equal(t, want.String(), table, "run `make generate`")
}

// TestCodeMapPathsNameExistingFiles checks the tables that follow a request through the source files.
func TestCodeMapPathsNameExistingFiles(t *testing.T) {
	page, err := os.ReadFile(codeMapPath)
	require.NoError(t, err)

	steps := regexp.MustCompile("(?m)^\\| \\d+ \\| `(.+?)` \\| (.+?) \\|").FindAllStringSubmatch(string(page), -1)
	require.NotEmpty(t, steps)
	for _, step := range steps {
		for file := range strings.SplitSeq(step[2], ", ") {
			require.FileExists(t, filepath.Join(root, step[1], strings.Trim(file, "`")))
		}
	}
}
