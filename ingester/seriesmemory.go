package ingester

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// shareMaxAge is how long a result of seriesMemory.Share is reused. Computing it visits all tenants.
const shareMaxAge = time.Second

// seriesMemory divides the memory for series among the tenants. It implements serieslimit.Memory, and is safe for
// concurrent use.
type seriesMemory struct {
	ing *Ingester

	mu         sync.Mutex
	share      int64
	pressure   memory.Pressure // at computedAt
	computedAt time.Time
}

// Share implements serieslimit.Memory. The system tenant is exempt, because the alert about the shortage needs new
// series.
func (s *seriesMemory) Share(tenantID string) int64 {
	opts := &s.ing.opts
	if opts.Pressure == nil || opts.SeriesBudget == (memory.SeriesBudget{}) || tenantID == tenant.System {
		return math.MaxInt64
	}
	now, pressure := s.ing.now(), opts.Pressure()

	s.mu.Lock()
	defer s.mu.Unlock()
	if pressure != s.pressure || now.Sub(s.computedAt).Abs() >= shareMaxAge {
		var used []int64
		var total int64
		for inst := range s.ing.tenants.openInstances() {
			bytes := inst.appender.limiter.Bytes()
			used, total = append(used, bytes), total+bytes
		}
		s.share = fairShare(used, opts.SeriesBudget.Capacity(pressure, total))
		s.pressure, s.computedAt = pressure, now
	}
	return s.share
}

// fairShare returns the highest size to which all tenants could be cut, so that they fit into the capacity. Small
// tenants leave their unused part to the others. If all tenants fit, the largest one may take the remainder.
func fairShare(used []int64, capacity int64) int64 {
	slices.Sort(used)
	for n, bytes := range used {
		if equal := capacity / int64(len(used)-n); bytes >= equal || n == len(used)-1 {
			return max(1, equal)
		}
		capacity -= bytes
	}
	return capacity
}

// Allocated implements serieslimit.Memory.
func (s *seriesMemory) Allocated(bytes int64) {
	if allocated := s.ing.opts.Allocated; allocated != nil {
		allocated(bytes)
	}
}

// SampleBudget implements serieslimit.Memory.
func (s *seriesMemory) SampleBudget() int64 { return s.ing.opts.SeriesBudget.Reserved }
