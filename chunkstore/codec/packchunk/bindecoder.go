package packchunk

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// A binned list stores each integer as a range, called a bin, and an offset within that range. The offsets
// are plain bits. The bins are entropy-coded with tabled asymmetric numeral systems (tANS): the decoder is in
// one of up to 512 states, each state belongs to a bin, and a frequent bin has more states and needs fewer
// bits to select the next state. The idea of bins comes from the Pcodec format.
const (
	maxBins     = 250
	maxTableLog = 9
)

// tableLog returns the base 2 logarithm of the number of states for a list of n integers. Short lists get
// few states, because building the table would otherwise take longer than decoding.
func tableLog(n, bins int) uint {
	if bins == 1 {
		return 0
	}
	return uint(max(bits.Len(uint(bins))+1, min(maxTableLog, bits.Len(uint(n))-3)))
}

// spread assigns a bin to each state. Its odd stride visits every state once, and interleaves the bins.
type spread struct {
	owners     []uint8
	at, stride int
}

// newSpread returns a spread that fills owners, whose length must be a power of 2.
func newSpread(owners []uint8) spread { return spread{owners: owners, stride: len(owners)*5/8 | 1} }

func (s *spread) assign(bin, states int) {
	owners, at, stride := s.owners, s.at, s.stride
	for range states {
		owners[at] = uint8(bin)
		at = (at + stride) & (len(owners) - 1)
	}
	s.at = at
}

// storedBin is the header of a bin.
type storedBin struct {
	lower      int64
	offsetMask uint64
	weight     int
	width      uint8
}

type decodingTable struct {
	owners [1 << maxTableLog]uint8
	states [1 << maxTableLog]decodingState
}

// decodingState describes how to decode one integer. The next state is next plus the following stateBits bits.
type decodingState struct {
	lower           int64
	offsetMask      uint64
	next, stateMask uint32
	stateBits, bits uint32 // bits includes the offset
}

// binnedList decodes the first len(out) of the n integers of a list with the given number of bins.
func (d *columnDecoder) binnedList(out []int64, n, count int) {
	if count > maxBins {
		d.failed = true
		return
	}
	log := tableLog(n, count)
	unit := d.readBins(count, 1<<log)
	stream := d.paddedBytes()
	if d.failed || len(out) == 0 {
		return
	}

	if d.table == nil {
		d.table = &decodingTable{}
	}
	bins, states := d.bins, d.table.states[:1<<log]
	spread := newSpread(d.table.owners[:len(states)])
	for i, b := range bins {
		spread.assign(i, b.weight)
	}
	for state, owner := range spread.owners {
		b := &bins[owner]
		size := (log + 1 - uint(bits.Len(uint(b.weight)))) & 15
		s := &states[state]
		s.lower, s.offsetMask = b.lower, b.offsetMask
		s.next, s.stateMask = uint32(b.weight<<size-len(states)), 1<<size-1
		s.stateBits, s.bits = uint32(size), uint32(size)+uint32(b.width)
		b.weight++ // The states of a bin are numbered from its weight upward.
	}

	decode := decodeStream
	if slices.ContainsFunc(bins, func(b storedBin) bool { return b.width > peekBits-maxTableLog }) {
		decode = decodeWideStream
	}
	end := decode(out, stream, &d.table.states, log, unit)
	d.failed = end > 8*uint(len(stream)-padding)
}

// readBins sets d.bins, and returns the factor of the offsets. Unless it fails, the weights are positive
// and add up to the number of states.
func (d *columnDecoder) readBins(count, states int) (unit uint64) {
	lower := d.varint()
	unit = d.uvarint()
	bins := resize(&d.bins, count)
	for i := range bins {
		if i > 0 {
			lower += int64(unit * d.uvarint())
		}
		width := d.byte()
		bins[i] = storedBin{lower: lower, offsetMask: 1<<width - 1, weight: states, width: width}
		if i < count-1 {
			bins[i].weight = d.count(states)
		}
		states -= bins[i].weight
		d.failed = d.failed || bins[i].weight == 0 || width > 64
	}
	return unit
}

// decodeStream fills out from the padded bit stream b, whose first pos bits are the first state. It returns
// the position after the last integer. That position is within the padding if the stream is too short.
//
// The loop contains no function calls and no other branch, so that its variables can stay in registers.
func decodeStream(out []int64, b []byte, states *[1 << maxTableLog]decodingState, pos uint, unit uint64) uint {
	b = slices.Clip(b)
	state := uint32(peek(b, 0)) & (1<<pos - 1)
	for i := 0; i < len(out) && pos>>3+8 <= uint(len(b)); i++ {
		s, w := &states[state&(1<<maxTableLog-1)], peek(b, pos)
		state = s.next + uint32(w)&s.stateMask
		pos += uint(s.bits)
		out[i] = s.lower + int64(w>>(s.stateBits&63)&s.offsetMask*unit)
	}
	return pos
}

// decodeWideStream is like decodeStream for offsets that one peek cannot read together with a state.
func decodeWideStream(out []int64, b []byte, states *[1 << maxTableLog]decodingState, pos uint, unit uint64) uint {
	state := uint32(peek(b, 0)) & (1<<pos - 1)
	for i := 0; i < len(out) && pos>>3+padding <= uint(len(b)); i++ {
		s := &states[state]
		state = s.next + uint32(peek(b, pos))&s.stateMask
		at := pos + uint(s.stateBits)
		pos += uint(s.bits)
		out[i] = s.lower + int64((peek(b, at)&(1<<32-1)|peek(b, at+32)<<32)&s.offsetMask*unit)
	}
	return pos
}

// peekBits is the number of valid bits in the result of peek.
const peekBits = 57

// peek returns the bits of b that start at bit position pos.
func peek(b []byte, pos uint) uint64 {
	return binary.LittleEndian.Uint64(b[pos>>3:pos>>3+8]) >> (pos & 7)
}
