package memory

import (
	"runtime/metrics"
	"sync/atomic"
)

// Usage is the memory of the process as the Go runtime reports it.
type Usage struct {
	// Held is the number of bytes that the runtime has obtained from the kernel and not released.
	Held int64
	// Live is the number of bytes that were reachable at the last garbage collection, plus the stacks.
	Live int64
	// Collections is the number of completed garbage collections.
	Collections uint64
}

// ReadUsage returns the current usage. It is cheap enough to be called once per request.
func ReadUsage() Usage {
	s := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"},
	}
	metrics.Read(s)
	return Usage{
		Held:        int64(s[0].Value.Uint64() - s[1].Value.Uint64()),
		Live:        int64(s[2].Value.Uint64() + s[3].Value.Uint64()),
		Collections: s[4].Value.Uint64(),
	}
}

// Pressure states how close the live memory of a process is to its limit.
type Pressure int

const (
	// NoPressure means that the process accepts all work.
	NoPressure Pressure = iota
	// HighPressure means that the process rejects large queries, and new series of its largest tenants.
	HighPressure
	// CriticalPressure means that the process also rejects large rule queries, and holds all series to their budget.
	CriticalPressure
)

// These are the percentages of the limit at which the levels of Pressure begin. They leave the garbage
// collector some room below usablePercent, and they leave room for the samples of existing series.
const highPercent, criticalPercent = 72, 80

// Gauge measures the Pressure of the process. It is safe for concurrent use.
//
// The live memory is known only after a garbage collection, and it can double until the next one. Code that
// allocates much lasting memory therefore reports it with Add.
type Gauge struct {
	// Usage is ReadUsage by default. A simulation may replace it before the first use.
	Usage func() Usage

	limit       Limit
	collections atomic.Uint64 // at the latest reading
	added       atomic.Int64  // since that collection
}

// NewGauge returns a Gauge for the given limit.
func NewGauge(limit Limit) *Gauge { return &Gauge{Usage: ReadUsage, limit: limit} }

// Add counts bytes as live until the next garbage collection.
func (g *Gauge) Add(bytes int64) { g.added.Add(bytes) }

// Pressure returns the current pressure. It ignores garbage, which fills the memory of every busy
// process. It returns NoPressure if the limit is only assumed.
func (g *Gauge) Pressure() Pressure { return g.pressureOf(g.Usage()) }

func (g *Gauge) pressureOf(u Usage) Pressure {
	if g.collections.Swap(u.Collections) != u.Collections {
		g.added.Store(0)
	}
	return g.limit.pressureAt(min(u.Live+g.added.Load(), u.Held))
}

func (l Limit) pressureAt(live int64) Pressure {
	switch percent := min(l.Bytes, l.Available) / 100; {
	case l.Source == sourceAssumed || live < highPercent*percent:
		return NoPressure
	case live < criticalPercent*percent:
		return HighPressure
	default:
		return CriticalPressure
	}
}

// nearKillFraction leaves room for memory that the Go runtime does not count, and for the growth
// between two calls of NearKill.
const nearKillFraction = 0.8

// NearKill reports whether the process holds so much memory that the kernel may soon kill it.
func (l Limit) NearKill() bool {
	return float64(ReadUsage().Held) > nearKillFraction*float64(l.Available)
}

// SeriesBudget is the memory for the series in an ingester's heads, in estimated bytes.
type SeriesBudget struct {
	// Reserved is available under any pressure, because the other consumers must yield.
	Reserved int64
	// Max is available without pressure. It is above the plan, because most consumers use little of their budgets,
	// and because the estimate is too high for most series.
	Max int64
}

// These are the highest percentages of the limit for the fields of a SeriesBudget.
const reservedSeriesPercent, maxSeriesPercent = 50, 70

// SeriesBudget returns the budget for series. It is the zero value if the limit is only assumed.
func (p *Plan) SeriesBudget() SeriesBudget {
	if p.Limit.Source == sourceAssumed {
		return SeriesBudget{}
	}
	percent := min(p.Limit.Bytes, p.Limit.Available) / 100
	return SeriesBudget{min(p.budgets[Heads], reservedSeriesPercent*percent), maxSeriesPercent * percent}
}

// Capacity returns the bytes that all tenants may share, if their series now have the given size. Under high
// pressure, it is slightly below that size, so that only the largest tenants stop growing.
func (b SeriesBudget) Capacity(pressure Pressure, used int64) int64 {
	switch pressure {
	case NoPressure:
		return b.Max
	case HighPressure:
		return min(b.Max, max(b.Reserved, used-used/10))
	default:
		return b.Reserved
	}
}
