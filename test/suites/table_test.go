package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const root = "../.."

// TestTableMatchesRepository finds a renamed package, test, flag or make target at the merge, instead
// of in the next run of the suite.
func TestTableMatchesRepository(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/development/testing.md"))
	require.NoError(t, err)

	targets := []string{"--dry-run", "-C", root}
	for _, s := range table(true) {
		require.Positive(t, s.timeout, s.name)
		require.LessOrEqual(t, s.timeout, 45*time.Minute, s.name)
		require.NotEmpty(t, s.commands, s.name)
		require.Contains(t, string(page), "\n| `"+s.name+"` |")
		for _, command := range s.commands {
			checkCommand(t, command)
		}
		targets = append(targets, s.targets...)
	}

	out, err := exec.Command("make", targets...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// checkCommand checks that each package of a go test command has the selected tests and the flags.
func checkCommand(t *testing.T, command string) {
	goArgs, testFlags, _ := strings.Cut(command, " -args ")
	for _, dir := range regexp.MustCompile(` \./(\w\S*)`).FindAllStringSubmatch(goArgs, -1) {
		files, err := filepath.Glob(filepath.Join(root, dir[1], "*_test.go"))
		require.NoError(t, err)
		require.NotEmpty(t, files, command)
		var source []byte
		for _, file := range files {
			data, err := os.ReadFile(file)
			require.NoError(t, err)
			source = append(source, data...)
		}

		var patterns []string
		if run := regexp.MustCompile(` -run (\w+)`).FindStringSubmatch(goArgs); run != nil {
			patterns = append(patterns, `func \w*`+run[1]+`\w*\(t `)
		}
		for flag := range strings.FieldsSeq(testFlags) {
			name, _, _ := strings.Cut(flag[1:], "=")
			patterns = append(patterns, `flag\.\w+\("`+regexp.QuoteMeta(name)+`"`)
		}
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).Match(source) {
				t.Errorf("%s: no test file matches %s", command, pattern)
			}
		}
	}
}

func TestSelectSuites(t *testing.T) {
	suites, err := selectSuites(table(false), "ha,chaos")
	require.NoError(t, err)
	require.Len(t, suites, 2)

	_, err = selectSuites(table(false), "ha,fuzzers")
	require.ErrorContains(t, err, `unknown suite "fuzzers"`)
}
