package faketime

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A goroutine runs an expired timer itself. With the race detector and several cores, this test
// crashes if it calls synctest.Test directly.
func TestTimersExpireInSeveralGoroutines(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	Test(t, func(*testing.T) {
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for range 20_000 {
					<-time.After(0)
				}
			})
		}
		wg.Wait()
	})
	require.Equal(t, before, runtime.GOMAXPROCS(0))
}

func TestGoroutinesCountsOnlyTheBubble(t *testing.T) {
	start, started, stop := make(chan struct{}), make(chan struct{}), make(chan struct{})
	defer close(stop)
	go func() {
		<-start
		go func() { <-stop }()
		close(started)
		<-stop
	}()

	Test(t, func(t *testing.T) {
		before := Goroutines()
		close(start)
		<-started
		require.Equal(t, before, Goroutines())

		const sleepers = 1000 // Their traces exceed the first buffer.
		for range sleepers {
			go time.Sleep(time.Second)
		}
		require.Equal(t, before+sleepers, Goroutines())
		time.Sleep(time.Second)
		require.Equal(t, before, Goroutines())
	})
}
