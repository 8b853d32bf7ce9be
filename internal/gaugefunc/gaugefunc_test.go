package gaugefunc

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

func TestRegisterAcceptsNilRegisterer(t *testing.T) {
	g := Register(nil, prometheus.GaugeOpts{Name: "test"}, func() float64 { return 7 })
	require.Equal(t, 7.0, testutil.ToFloat64(g))
}

// The gauge waits for a change of a vector that has more metrics than the registry's channel holds.
// With the library's GaugeFunc, this test deadlocks within a few scrapes.
func TestGaugeMayWaitForVectorChange(t *testing.T) {
	reg := prometheus.NewRegistry()
	vec := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{Name: "test_total"}, []string{"tenant"})
	for i := range 3000 {
		vec.WithLabelValues(strconv.Itoa(i))
	}
	for i := range 8 {
		Register(reg, prometheus.GaugeOpts{Name: "test_" + strconv.Itoa(i)}, func() float64 {
			for range 1000 {
				vec.WithLabelValues("new")
				vec.DeleteLabelValues("new")
			}
			return 1
		})
	}

	done := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < 20 && err == nil; i++ {
			_, err = reg.Gather()
		}
		done <- err
	}()
	select {
	case err := <-done:
		require.NoError(t, err)
	case <-time.After(time.Minute):
		t.Fatal("the scrape is deadlocked")
	}
}
