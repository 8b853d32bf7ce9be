package isolation

import (
	"context"
	"math"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
)

// meter measures a process that runs with GODEBUG=gctrace=1. Its figures come from the kernel and from
// the Go runtime, so they do not depend on the accounting of the server.
type meter struct {
	node   *cluster.Node
	offset int // length of the log that was read
}

var gcTrace = regexp.MustCompile(`(\d+)->(\d+)->(\d+) MB, \d+ MB goal, (\d+) MB stacks`)

// live returns the live heap and stacks, in bytes, at each garbage collection since the last call.
func (m *meter) live() (sizes []int64) {
	log := m.node.LogTail(math.MaxInt)
	for _, match := range gcTrace.FindAllStringSubmatch(log[m.offset:], -1) {
		var mib [4]int64
		for i := range mib {
			mib[i], _ = strconv.ParseInt(match[i+1], 10, 64) // The pattern matches only digits.
		}
		// A collection marks all objects that are allocated while it runs, even if they are garbage.
		start, end, marked, stacks := mib[0], mib[1], mib[2], mib[3]
		sizes = append(sizes, (marked-(end-start)+stacks)<<20)
	}
	m.offset = len(log)
	return sizes
}

// collect forces a garbage collection.
func (m *meter) collect(t *testing.T) {
	t.Helper()
	caller{m.node.URL(), measuredTenant, operatorToken}.mustSend(t, get("/debug/pprof/heap", "gc", "1"))
}

// baseline returns the current live memory in bytes.
func (m *meter) baseline(t *testing.T) int64 {
	t.Helper()
	m.collect(t)
	m.collect(t) // A sync.Pool keeps its objects for one collection.
	sizes := m.live()
	require.NotEmpty(t, sizes, "the log has no garbage collection trace")
	return sizes[len(sizes)-1]
}

// cpu returns the CPU time of the process, or 0 if it has exited.
func (m *meter) cpu() time.Duration {
	usage, _ := m.node.Usage()
	return usage.CPU
}

// cancelAfter calls run, and cancels its context when the process has used the given CPU time. It
// returns the CPU time of the process at the cancellation, or 0 if run returned earlier.
func (m *meter) cancelAfter(ctx context.Context, budget time.Duration, run func(context.Context)) time.Duration {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	start, done := m.cpu(), make(chan struct{})
	go func() {
		defer close(done)
		run(ctx)
	}()
	for tick := time.Tick(10 * time.Millisecond); ; {
		select {
		case <-done:
			return 0
		case <-tick:
		}
		if now := m.cpu(); now-start >= budget {
			cancel()
			<-done
			return now
		}
	}
}

// cpuUntilIdle returns the CPU time since start, as soon as the process is idle or has used 3 seconds.
func (m *meter) cpuUntilIdle(start time.Duration) time.Duration {
	return m.cpuUntilPause(start, 3*time.Second)
}

// cpuUntilPause is like cpuUntilIdle with another limit.
func (m *meter) cpuUntilPause(start, limit time.Duration) time.Duration {
	for {
		before := m.cpu()
		time.Sleep(100 * time.Millisecond) // The length of one measurement.
		if now := m.cpu(); now-before < 3*time.Millisecond || now-start > limit {
			return now - start
		}
	}
}
