package packchunk

import (
	"encoding/binary"
	"slices"
	"unsafe"
)

// A list is a sequence of integers whose length the reader knows. A list with two or more integers starts
// with one of these layouts, or with the number of its bins plus 1.
const (
	layoutConstant = iota // one integer that is repeated
	layoutSparse          // a common integer with exceptions
)

// maxDepth is the number of sparse layouts that may be nested.
const maxDepth = 2

// A column with two or more integers starts with one of these modes. All arithmetic wraps around.
const (
	modeValues      = iota // a list of the integers
	modeDifferences        // the first integer, and a list of the differences
)

// columnEncoder encodes columns and lists.
type columnEncoder struct {
	bins        binEncoder
	differences []int64
	sparse      [maxDepth][]int64
}

// append appends x as a column, in the mode that is shorter.
func (e *columnEncoder) append(dst []byte, x []int64) []byte {
	if len(x) < 2 {
		return e.appendList(dst, x, 0)
	}
	differences := resize(&e.differences, len(x)-1)
	for i := range differences {
		differences[i] = x[i+1] - x[i]
	}
	start := len(dst)
	dst = e.appendList(binary.AppendVarint(append(dst, modeDifferences), x[0]), differences, 0)
	if slices.IsSorted(x) {
		return dst // Differences are nearly always shorter for a counter.
	}

	middle := len(dst)
	dst = e.appendList(append(dst, modeValues), x, 0)
	if len(dst)-middle < middle-start {
		return append(dst[:start], dst[middle:]...)
	}
	return dst[:middle]
}

// appendList appends x as a list. depth is the number of enclosing sparse layouts.
func (e *columnEncoder) appendList(dst []byte, x []int64, depth int) []byte {
	switch len(x) {
	case 0:
		return dst
	case 1:
		return binary.AppendVarint(dst, x[0])
	}

	common, count := majority(x)
	switch {
	case count == len(x):
		return binary.AppendVarint(append(dst, layoutConstant), common)
	case depth == maxDepth || 5*count < 4*len(x):
		return e.bins.append(dst, x)
	}

	n := len(x) - count
	both := resize(&e.sparse[depth], 2*n)
	gaps, exceptions, last := both[:0:n], both[n:n], -1
	for i, v := range x {
		if v != common {
			gaps, exceptions = append(gaps, int64(i-last)), append(exceptions, v)
			last = i
		}
	}
	dst = binary.AppendUvarint(binary.AppendVarint(append(dst, layoutSparse), common), uint64(n))
	return e.appendList(e.appendList(dst, gaps, depth+1), exceptions, depth+1)
}

// majority returns the integer that fills more than half of x, and the number of its occurrences. If there
// is none, it returns any integer of x. This is the Boyer-Moore vote.
func majority(x []int64) (value int64, count int) {
	lead := 0
	for _, v := range x {
		switch {
		case lead == 0:
			value, lead = v, 1
		case v == value:
			lead++
		default:
			lead--
		}
	}
	for _, v := range x {
		if v == value {
			count++
		}
	}
	return value, count
}

// columnDecoder decodes columns and lists. After corrupt data, it sets failed and returns arbitrary integers.
type columnDecoder struct {
	reader

	sparse [maxDepth][]int64
	bins   []storedBin
	table  *decodingTable // nil until the first binned list
}

func (d *columnDecoder) bytes() int {
	n := cap(d.data) + 8*(cap(d.sparse[0])+cap(d.sparse[1]))
	if d.table != nil {
		n += int(unsafe.Sizeof(*d.table))
	}
	return n
}

// column decodes the first len(out) of a column's n integers, and skips the others. out must not be empty.
func (d *columnDecoder) column(out []int64, n int) {
	mode := byte(modeValues)
	if n > 1 {
		mode = d.byte()
	}
	switch mode {
	case modeValues:
		d.list(out, n, 0)
	case modeDifferences:
		out[0] = d.varint()
		d.list(out[1:], n-1, 0)
		sum := int64(0)
		for i, v := range out {
			sum += v
			out[i] = sum
		}
	default:
		d.failed = true
	}
}

// list decodes the first len(out) of a list's n integers, and skips the others.
func (d *columnDecoder) list(out []int64, n, depth int) {
	if n == 0 {
		return
	}
	layout := layoutConstant
	if n > 1 {
		layout = int(d.byte())
	}
	switch layout {
	case layoutConstant:
		fill(out, d.varint())
	case layoutSparse:
		d.sparseList(out, n, depth)
	default:
		d.binnedList(out, n, layout-1)
	}
}

func (d *columnDecoder) sparseList(out []int64, n, depth int) {
	fill(out, d.varint())
	count := d.count(n)
	if depth == maxDepth || count == 0 {
		d.failed = true
		return
	}
	both := resize(&d.sparse[depth], 2*count)
	gaps, exceptions := both[:count], both[count:]
	d.list(gaps, count, depth+1)
	d.list(exceptions, count, depth+1)

	at := int64(-1)
	for i, gap := range gaps {
		if gap <= 0 || gap >= int64(n)-at {
			d.failed = true
			return
		}
		if at += gap; at < int64(len(out)) {
			out[at] = exceptions[i]
		}
	}
}

func fill(out []int64, v int64) {
	if v == 0 {
		clear(out)
		return
	}
	for i := range out {
		out[i] = v
	}
}
