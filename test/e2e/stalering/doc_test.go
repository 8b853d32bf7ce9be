// Package stalering tests clusters whose members have an outdated view of the ring. For example, an
// address now belongs to another instance, two instances have the same name, a disk was restored
// from an old snapshot, or gossip is lost.
//
// A query must never return samples of another cluster. It must also never omit an acknowledged
// sample without an error or a warning. The tests run on the simulated hosts of package cluster.
package stalering
