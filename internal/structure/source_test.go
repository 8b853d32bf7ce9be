package structure

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// maxLine is the maximum line length in columns, with four columns per tab. Lines in raw string
// literals are exempt, because fixtures and command examples cannot always be wrapped.
const maxLine = 120

// maxFileLines is the maximum length of a Go file. A longer file almost always covers more than one
// concept.
const maxFileLines = 900

// forEachFile calls fn with the path and content of every file that git tracks or would track.
// Paths are relative to the repository root.
func forEachFile(t *testing.T, fn func(path string, data []byte)) {
	t.Helper()
	list := exec.Command("git", "ls-files", "--cached", "--others", "--exclude-standard", "-z")
	list.Dir = root
	out, err := list.Output()
	var paths []string
	if err == nil {
		paths = strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")
	} else {
		paths = walkFiles(t) // a source archive without git
	}
	for _, path := range paths {
		info, err := os.Lstat(filepath.Join(root, path))
		if os.IsNotExist(err) || err == nil && !info.Mode().IsRegular() {
			continue // The file is deleted, or is a symbolic link.
		}
		data, err := os.ReadFile(filepath.Join(root, path))
		require.NoError(t, err)
		fn(filepath.ToSlash(path), data)
	}
}

func walkFiles(t *testing.T) []string {
	t.Helper()
	var paths []string
	require.NoError(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if d.IsDir() && slices.Contains([]string{".git", "bin", "data", "dist"}, rel) {
			return fs.SkipDir
		}
		if !d.IsDir() {
			paths = append(paths, rel)
		}
		return err
	}))
	return paths
}

func isGenerated(data []byte) bool {
	head := data[:min(len(data), 500)]
	return bytes.Contains(head, []byte("Code generated ")) && bytes.Contains(head, []byte("DO NOT EDIT."))
}

func TestLinesAndFilesStayShort(t *testing.T) {
	forEachFile(t, func(path string, data []byte) {
		if !strings.HasSuffix(path, ".go") || isGenerated(data) {
			return
		}

		n, exempt := 0, rawStringLines(data)
		for line := range strings.Lines(string(data)) {
			n++
			width := utf8.RuneCountInString(strings.ReplaceAll(strings.TrimRight(line, "\n"), "\t", "    "))
			if width > maxLine && !exempt[n] {
				t.Errorf("%s:%d has %d columns, limit is %d", path, n, width, maxLine)
			}
		}
		if n > maxFileLines {
			t.Errorf("%s has %d lines: split it by concept", path, n)
		}
	})
}

// rawStringLines returns the numbers of the lines of Go source code that contain part of a raw string
// literal.
func rawStringLines(source []byte) map[int]bool {
	file := token.NewFileSet().AddFile("", -1, len(source))
	var s scanner.Scanner
	s.Init(file, source, nil, 0)

	lines := map[int]bool{}
	for pos, tok, text := s.Scan(); tok != token.EOF; pos, tok, text = s.Scan() {
		if tok == token.STRING && text[0] == '`' {
			for i := range strings.Count(text, "\n") + 1 {
				lines[file.Line(pos)+i] = true
			}
		}
	}
	return lines
}

// TestNoGlobalRegistration forbids init functions and global registries for metrics, flags, loggers
// and HTTP handlers. A component must receive its registries as arguments, so that two instances
// can run in one process.
func TestNoGlobalRegistration(t *testing.T) {
	forbidden := map[string][]string{
		"prometheus": {"MustRegister", "Register", "DefaultRegisterer", "DefaultGatherer"},
		"flag": {
			"Parse", "String", "Bool", "Int", "Duration", "StringVar", "BoolVar", "IntVar", "DurationVar",
			"Var", "CommandLine",
		},
		"slog": {"SetDefault", "Default"},
		"http": {"Handle", "HandleFunc", "DefaultServeMux"},
	}
	promauto := map[string]bool{
		"NewCounter": true, "NewCounterVec": true, "NewGauge": true, "NewGaugeVec": true, "NewHistogram": true,
		"NewHistogramVec": true, "NewGaugeFunc": true, "NewCounterFunc": true, "NewSummary": true,
	}
	forEachFile(t, func(path string, data []byte) {
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || isGenerated(data) {
			return
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, path, data, parser.SkipObjectResolution)
		require.NoError(t, err)
		if file.Name.Name == "main" {
			return
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if n.Recv == nil && n.Name.Name == "init" {
					t.Errorf("%s: init functions are not allowed", fset.Position(n.Pos()))
				}
			case *ast.SelectorExpr:
				pkg, ok := n.X.(*ast.Ident)
				if !ok {
					return true
				}
				global := slices.Contains(forbidden[pkg.Name], n.Sel.Name) ||
					pkg.Name == "promauto" && promauto[n.Sel.Name]
				if global && imports(file, pkg.Name) {
					t.Errorf("%s: %s.%s uses global state", fset.Position(n.Pos()), pkg.Name, n.Sel.Name)
				}
			}
			return true
		})
	})
}

// TestNoLazyMetrics forbids the metrics whose function runs in the goroutine that drains a scrape.
// Package internal/gaugefunc describes the deadlock that they cause.
func TestNoLazyMetrics(t *testing.T) {
	lazy := regexp.MustCompile(`\.New(Gauge|Counter|Untyped)Func\(`)
	forEachFile(t, func(path string, data []byte) {
		if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") && lazy.Match(data) {
			t.Errorf("%s: replace %s with gaugefunc.Register", path, lazy.Find(data))
		}
	})
}

// TestNoInexactGoroutineCounts forbids a count that makes tests fail at random. The comment of
// faketime.Goroutines explains why.
func TestNoInexactGoroutineCounts(t *testing.T) {
	inexact := regexp.MustCompile(`runtime\.NumGoroutine\(`)
	forEachFile(t, func(path string, data []byte) {
		if strings.HasSuffix(path, "_test.go") && inexact.Match(data) {
			t.Errorf("%s: replace runtime.NumGoroutine with faketime.Goroutines or goleak", path)
		}
	})
}

// imports reports whether name is an imported package in the file rather than a variable of that name.
func imports(file *ast.File, name string) bool {
	return slices.ContainsFunc(file.Imports, func(s *ast.ImportSpec) bool {
		path := strings.Trim(s.Path.Value, `"`)
		return s.Name == nil && path[strings.LastIndexByte(path, '/')+1:] == name
	})
}

// TestNoMachineSpecificPaths checks that no file contains the absolute path of a developer's home
// or working directory.
func TestNoMachineSpecificPaths(t *testing.T) {
	// The strings are concatenated so that this file passes the test.
	prefixes := []string{"/wo" + "rk/", "/ro" + "ot/", "/ho" + "me/", "/Us" + "ers/"}
	forEachFile(t, func(path string, data []byte) {
		if !utf8.Valid(data) {
			return
		}
		for _, prefix := range prefixes {
			for i := 0; ; {
				at := bytes.Index(data[i:], []byte(prefix))
				if at < 0 {
					break
				}
				i += at + len(prefix)
				// Ignore matches inside a word or a longer path, such as "…/network/".
				before := byte(' ')
				if i > len(prefix) {
					before = data[i-len(prefix)-1]
				}
				inner := before >= 'a' && before <= 'z' || before >= 'A' && before <= 'Z' ||
					before >= '0' && before <= '9' ||
					strings.IndexByte("._-}/", before) >= 0
				if !inner {
					t.Errorf("%s contains the machine-specific path %s at byte %d", path, prefix, i-len(prefix))
				}
			}
		}
	})
}

// TestRandomTestsAreSeeded rejects the top-level functions of math/rand/v2 in tests. They ignore
// TEST_SEED, so a failure could not be repeated.
func TestRandomTestsAreSeeded(t *testing.T) {
	unseeded := regexp.MustCompile(`[^.\w]rand\.((Uint|Int)(32|64)?N?|N|(Exp|Norm)?Float(32|64)|Perm|Shuffle)\(`)
	forEachFile(t, func(path string, data []byte) {
		if !strings.HasSuffix(path, "_test.go") || !bytes.Contains(data, []byte(`"math/rand/v2"`)) {
			return
		}
		if call := unseeded.Find(data); call != nil {
			t.Errorf("%s calls %s): use a generator with a seed from test/testseed", path, call[1:])
		}
	})
}

// TestBubblesUseFaketime rejects direct calls of synctest.Test, which can crash the race detector.
func TestBubblesUseFaketime(t *testing.T) {
	direct := regexp.MustCompile(`synctest\.Test\(`)
	forEachFile(t, func(path string, data []byte) {
		if strings.HasSuffix(path, "_test.go") && direct.Match(data) {
			t.Errorf("%s calls synctest.Test: use faketime.Test from test/faketime", path)
		}
	})
}
