// Package faultrule fails a test that sets up a fault which never happens. Such a test passes without
// checking anything, for example after the code under test has changed its requests. The packages
// faultbucket and faultproxy register each of their rules here.
package faultrule

import (
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

// Set holds the rules of one fault injector. It is safe for concurrent use.
type Set struct {
	mu          sync.Mutex
	rules       []*Rule
	allowUnused bool
}

// NewSet returns an empty set. When the test ends, each rule that has injected no fault fails it.
func NewSet(t testing.TB) *Set {
	s := &Set{}
	t.Cleanup(func() {
		s.mu.Lock()
		rules, allowUnused := s.rules, s.allowUnused
		s.mu.Unlock()
		if allowUnused || t.Failed() || t.Skipped() {
			return
		}
		for _, r := range rules {
			if !r.used.Load() {
				t.Errorf("the fault that was set up at %s never happened", r.position)
			}
		}
	})
	return s
}

// Add registers a rule. It must be called directly by the function that the test has called, so that
// the error message shows the line of the test.
func (s *Set) Add() *Rule {
	_, file, line, _ := runtime.Caller(2)
	r := &Rule{position: fmt.Sprintf("%s:%d", filepath.Base(file), line)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rules = append(s.rules, r)
	return r
}

// AllowUnused disables the check.
func (s *Set) AllowUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowUnused = true
}

// Rule is one plan or queue of faults.
type Rule struct {
	position string
	used     atomic.Bool
}

// MarkUsed records that the rule has injected a fault.
func (r *Rule) MarkUsed() { r.used.Store(true) }
