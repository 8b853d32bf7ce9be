package protocolmodel

import "math/bits"

// set is a set of disks, witnesses or zones, by index.
type set uint8

func (s *set) add(i int)            { *s |= 1 << i }
func (s set) has(i int) bool        { return s&(1<<i) != 0 }
func (s set) hasAll(other set) bool { return other&^s == 0 }
func (s set) size() int             { return bits.OnesCount8(uint8(s)) }

// all iterates over the elements in ascending order.
func (s set) all(yield func(int) bool) {
	for rest := s; rest != 0; rest &= rest - 1 {
		if !yield(bits.TrailingZeros8(uint8(rest))) {
			return
		}
	}
}
