package ring

import (
	"testing"
)

// BenchmarkNew measures rebuilding a ring of 300 ingesters, which happens about once per heartbeat.
func BenchmarkNew(b *testing.B) {
	entries := entriesOf(cluster(100, "a", "b", "c"))
	r := newRing(Config{}, entries, start)
	b.Run("first", func(b *testing.B) {
		for b.Loop() {
			New(Config{}, r.Record(), entries, start)
		}
	})
	b.Run("next", func(b *testing.B) {
		for b.Loop() {
			r.Next(r.Record(), entries, start)
		}
	})
}

// BenchmarkTable measures computing the replica table, which happens on the first lookup after a
// placement change.
func BenchmarkTable(b *testing.B) {
	l := newRing(Config{}, entriesOf(cluster(100, "a", "b", "c")), start).layout
	for b.Loop() {
		l.computeReplicaTable()
	}
}

func BenchmarkReplicas(b *testing.B) {
	r := newRing(Config{}, entriesOf(cluster(100, "a", "b", "c")), start)
	for name, shard := range map[string]int{"all": 0, "shard of 30": 30} {
		b.Run(name, func(b *testing.B) {
			p := r.Placement("t", shard)
			p.Replicas(0)
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				p.Replicas(uint16(i))
			}
		})
	}
}

func BenchmarkReadZones(b *testing.B) {
	r := newRing(Config{}, entriesOf(cluster(100, "a", "b", "c")), start)
	for b.Loop() {
		r.ReadZones()
	}
}
