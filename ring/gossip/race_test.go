//go:build race

package gossip

import "runtime"

// With the race detector, the Go 1.26 runtime can crash if two threads run timers of one synctest
// bubble at the same time, because the timers share a race context. One thread prevents that. The race
// detector still finds data races, because it checks the ordering of accesses.
func init() { runtime.GOMAXPROCS(1) }
