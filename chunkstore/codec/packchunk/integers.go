package packchunk

// AppendIntegers appends up to MaxSamples integers to dst, in the encoding of a chunk's lists. The number of
// integers is not stored. Package rollup uses it for the differences between values.
func (e *Encoder) AppendIntegers(dst []byte, x []int64) []byte {
	return e.columns.appendList(dst, x, 0)
}

// Integers decodes the n integers that AppendIntegers has encoded as data. They are valid until the next
// call of any method. The only error is ErrCorrupt.
func (d *Decoder) Integers(data []byte, n int) ([]int64, error) {
	if n > MaxSamples {
		return nil, ErrCorrupt
	}
	d.columns.reset(data)
	d.columns.list(resize(&d.values, n), n, 0)
	if !d.columns.done() {
		return nil, ErrCorrupt
	}
	return d.values, nil
}
