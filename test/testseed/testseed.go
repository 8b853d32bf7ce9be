// Package testseed provides the seeds of random tests.
//
// By default the seeds are fixed, so that the tests pass or fail alike for every user. The
// environment variable TEST_SEED selects another seed. `make explore` sets it to a new value in each
// run. With -short, a test uses one seed. The package must be used only by tests.
package testseed

import (
	"iter"
	"os"
	"strconv"
	"testing"
)

// defaultSeed is the seed if TEST_SEED is not set.
const defaultSeed = 1

// Value returns the value of TEST_SEED, or the default seed if the variable is unset or empty. It
// is for TestMain and benchmarks. Tests use New, which also logs the seed.
//
// Value panics if TEST_SEED is not an unsigned 64-bit integer. Running with the default seed
// instead would make a failure look as if it could not be reproduced.
func Value() uint64 {
	text := os.Getenv("TEST_SEED")
	if text == "" {
		return defaultSeed
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		panic("invalid TEST_SEED: " + err.Error())
	}
	return seed
}

// New returns Value and logs how to repeat the test.
func New(t testing.TB) uint64 {
	t.Helper()
	seed := Value()
	t.Logf("repeat with TEST_SEED=%d", seed)
	return seed
}

// Rounds multiplies n, the number of rounds in the default form of a test, by the environment
// variable TEST_ROUNDS. The variable defaults to 1. Some of the slow suites set it.
func Rounds(n int) int {
	times, err := strconv.Atoi(os.Getenv("TEST_ROUNDS"))
	if err != nil {
		times = 1
	}
	return n * times
}

// Count returns the number of seeds for a test that uses n seeds by default. It is 1 with -short, and
// Rounds(n) otherwise.
func Count(n int) int {
	if testing.Short() {
		return 1
	}
	return Rounds(n)
}

// Long reports whether the tests run in a longer form than under `make check`.
func Long() bool { return Rounds(1) > 1 }

// Every yields every stride-th number below n. The seed selects the first number. In the long
// forms it yields all numbers.
func Every(stride int, seed uint64, n int) iter.Seq[int] {
	if Long() {
		stride = 1
	}
	return func(yield func(int) bool) {
		for i := int(seed % uint64(stride)); i < n && yield(i); i += stride {
		}
	}
}

// Range yields n consecutive seeds. They start at 0 by default, and TEST_SEED shifts them. Unlike Each, Range
// suits parallel subtests, and tests whose number of seeds is fixed.
func Range(t testing.TB, n int) iter.Seq[uint64] {
	t.Helper()
	first := New(t) - defaultSeed
	return func(yield func(uint64) bool) {
		for i := 0; i < n && yield(first+uint64(i)); i++ {
		}
	}
}

// Each yields Count(n) consecutive seeds, starting at Value. It stops when the test fails, and
// logs the seed that failed.
//
// regressions are the seeds that have exposed a fault in this test. If TEST_SEED is not set, Each
// yields them first. With -short, Each yields only Value.
func Each(t testing.TB, n int, regressions ...uint64) iter.Seq[uint64] {
	var seeds []uint64
	if os.Getenv("TEST_SEED") == "" && !testing.Short() {
		seeds = append(seeds, regressions...)
	}
	first := Value()
	for i := range Count(n) {
		seeds = append(seeds, first+uint64(i))
	}

	return func(yield func(uint64) bool) {
		var seed uint64
		defer func() { // It also runs after t.FailNow.
			if t.Failed() {
				t.Logf("failed: repeat with TEST_SEED=%d", seed)
			}
		}()
		for _, seed = range seeds {
			if !yield(seed) || t.Failed() {
				return
			}
		}
	}
}
