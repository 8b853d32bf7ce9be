package faketime

import (
	"bytes"
	"regexp"
	"runtime"
	"testing/synctest"
)

// bubbleHeader matches the first line of the stack trace of a goroutine in a bubble.
var bubbleHeader = regexp.MustCompile(`(?m)^goroutine \d+ .*(synctest bubble \d+)`)

// Goroutines waits until the other goroutines of the caller's bubble are blocked, and returns the
// number of goroutines in the bubble. It must be called in a bubble.
//
// runtime.NumGoroutine is not exact enough for an assertion. It includes the goroutines of other
// tests, running finalizers, and goroutines that have just exited.
func Goroutines() int {
	synctest.Wait()
	stacks := make([]byte, 1<<16)
	for {
		if n := runtime.Stack(stacks, true); n < len(stacks) {
			stacks = stacks[:n]
			break
		}
		stacks = make([]byte, 2*len(stacks))
	}

	count := 0
	headers := bubbleHeader.FindAllSubmatch(stacks, -1)
	for _, h := range headers {
		if bytes.Equal(h[1], headers[0][1]) { // The first trace is the caller's.
			count++
		}
	}
	return count
}
