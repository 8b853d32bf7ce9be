package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
)

// fixedSeeds is the seed value that leaves TEST_SEED unset. The tests then use their default seeds and
// the seeds of fixed faults.
const fixedSeeds = 0

// result is the outcome of one run of a suite.
type result struct {
	Suite  string `json:"suite"`
	Commit string `json:"commit"`
	Seed   uint64 `json:"seed"`
	// Seconds is the duration of the commands, without the build of the prerequisites.
	Seconds int    `json:"seconds"`
	Passed  bool   `json:"passed"`
	Error   string `json:"error,omitempty"`
	// Log is the name of the log file, in the directory of the result.
	Log string `json:"log"`
}

// resultStore holds the results for one commit and one seed. It keeps every run of a suite, so that a
// pass on the second attempt does not hide the failure of the first.
type resultStore struct{ dir string }

func newResultStore(base, commit string, seed uint64) resultStore {
	name := "fixed-seeds"
	if seed != fixedSeeds {
		name = "seed-" + strconv.FormatUint(seed, 10)
	}
	return resultStore{dir: filepath.Join(base, commit, name)}
}

// load returns the results of a suite, oldest first.
func (s resultStore) load(name string) ([]result, error) {
	path := filepath.Join(s.dir, name+".json")
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var results []result
	if err := json.Unmarshal(data, &results); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return results, nil
}

// add appends a result to the results of its suite.
func (s resultStore) add(r result) error {
	results, err := s.load(r.Suite)
	if err != nil {
		return err
	}
	data, err := json.MarshalIndent(append(results, r), "", "  ")
	if err != nil {
		return err
	}

	if err := os.MkdirAll(s.dir, 0o755); err != nil {
		return err
	}
	path := filepath.Join(s.dir, r.Suite+".json")
	if err := os.WriteFile(path+".tmp", data, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".tmp", path)
}

// createLog creates the log file for a new run of a suite. The caller must close the file.
func (s resultStore) createLog(name string) (*os.File, error) {
	if err := os.MkdirAll(s.dir, 0o755); err != nil {
		return nil, err
	}
	return os.CreateTemp(s.dir, name+"-*.log")
}

// report prints the latest result of each suite. It returns an error unless all of them have passed.
func (s resultStore) report(out io.Writer, suites []suite) error {
	var notPassed []string
	fmt.Fprintf(out, "\nResults and logs are in %s\n", s.dir)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SUITE\tRESULT\tDURATION\tRUNS\tLOG")
	for _, suite := range suites {
		results, err := s.load(suite.name)
		if err != nil {
			return err
		}

		state, last := "not run", result{}
		if len(results) > 0 {
			state, last = "FAILED", results[len(results)-1]
		}
		if last.Passed {
			state = "passed"
		} else {
			notPassed = append(notPassed, suite.name)
		}
		duration := time.Duration(last.Seconds) * time.Second
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", suite.name, state, duration, len(results), last.Log)
	}
	if err := w.Flush(); err != nil {
		return err
	}

	if len(notPassed) > 0 {
		return fmt.Errorf("not passed: %s", strings.Join(notPassed, ", "))
	}
	return nil
}
