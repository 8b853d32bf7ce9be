package ingesterapi

import "math"

// DigestRequest changes the response to a Select, so that a querier can compare replicas without
// transferring them. The zero value requests all series and no digest.
type DigestRequest struct {
	// Key seeds the hashes. It must not be 0. A new random key for each comparison prevents repeated
	// collisions between the same two sets of chunks.
	Key uint64
	// Only omits the series from a response that has a digest.
	Only bool
	// Partitions requests the series of these partitions instead of a digest, unless it is empty. The
	// response may include other series too.
	Partitions Partitions
}

// Partitions is a set of partitions, with one bit for each. A hash of the labels and DigestRequest.Key
// assigns each series to one partition.
type Partitions uint64

// AllPartitions contains every partition.
const AllPartitions Partitions = math.MaxUint64

// Has reports whether p contains the partition, which is an index of a Digest.
func (p Partitions) Has(partition int) bool { return p>>partition&1 == 1 }

// Digest summarizes a set of chunks. Each element is the sum of the hashes of one partition's chunks,
// modulo 2^64. The zero value is the digest of no chunks.
//
// Digests with the same key can be added, so the total of a zone does not depend on how the chunks are
// divided among ingesters.
type Digest [64]uint64

// Add adds the chunks of other to d.
func (d *Digest) Add(other *Digest) {
	for i, sum := range other {
		d[i] += sum
	}
}

// Differing returns the partitions in which the chunks of d and other differ.
func (d *Digest) Differing(other *Digest) (p Partitions) {
	for i, sum := range other {
		if d[i] != sum {
			p |= 1 << i
		}
	}
	return p
}
