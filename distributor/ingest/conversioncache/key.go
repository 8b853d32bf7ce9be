package conversioncache

import (
	"hash/maphash"
	"math/bits"
)

// The seeds are random per process, so that a client cannot construct collisions.
//
//nolint:gochecknoglobals // They are constants of the process.
var seedHi, seedLo = maphash.MakeSeed(), maphash.MakeSeed()

// Key is a seeded 128-bit hash of a sequence of parts. The parts must include all input on which a record
// depends, such as the protocol, the settings and the parameters of the request.
type Key struct{ hi, lo uint64 }

// NewKey returns the key of a sequence that starts with the name of a protocol.
func NewKey(protocol string) Key { return Key{}.With([]byte(protocol)) }

// With returns the key of the sequence k followed by part.
func (k Key) With(part []byte) Key {
	return k.mix(maphash.Bytes(seedHi, part), maphash.Bytes(seedLo, part), kindBytes)
}

// WithNumber returns the key of the sequence k followed by n.
func (k Key) WithNumber(n uint64) Key { return k.mix(0, n, kindNumber) }

// WithSet returns the key of the sequence k followed by s.
func (k Key) WithSet(s Set) Key { return k.mix(s.hi, s.lo, kindSet) }

func (k Key) shard() uint64 { return k.hi % shards }

// These constants keep the kinds of parts apart.
const (
	kindBytes = iota
	kindNumber
	kindSet
)

func (k Key) mix(hi, lo, kind uint64) Key {
	all := [...]uint64{k.hi, k.lo, hi, lo, kind}
	return Key{maphash.Comparable(seedHi, all), maphash.Comparable(seedLo, all)}
}

// Set is a hash of elements whose order does not matter. A repeated element counts each time.
type Set struct{ hi, lo uint64 }

// Add adds an element to s.
func (s *Set) Add(element []byte) {
	var carry uint64
	s.lo, carry = bits.Add64(s.lo, maphash.Bytes(seedLo, element), 0)
	s.hi += maphash.Bytes(seedHi, element) + carry
}
