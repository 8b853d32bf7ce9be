package memory

import "runtime/metrics"

// nearKillFraction leaves room for memory that the Go runtime does not count, and for the growth
// between two calls of NearKill.
const nearKillFraction = 0.8

// NearKill reports whether the process holds so much memory that the kernel may soon kill it.
func (l Limit) NearKill() bool {
	samples := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(samples)
	return float64(samples[0].Value.Uint64()-samples[1].Value.Uint64()) > nearKillFraction*float64(l.Available)
}
