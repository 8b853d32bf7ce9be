package remotewrite

import "slices"

// minCountedBody is the size from which a body is read twice. Smaller bodies use the slices of earlier requests.
const minCountedBody = 4 << 20

// reserveFloats allocates Batch.Floats for a large body at once. Growing the slice step by step would allocate five
// times its size. seriesField is the field number of a series, and requestTypes describes the request message.
//
// The floats are charged before they are allocated. Errors in the body are left to the decoder.
func (r *Request) reserveFloats(seriesField int32, requestTypes []int) error {
	if len(r.Buf) < minCountedBody {
		return nil
	}
	floats := r.countFloats(seriesField, requestTypes)
	if err := r.Charge(floats * costFloat); err != nil {
		return err
	}
	r.remaining += floats * costFloat // The decoder charges each float again.
	r.Batch.Floats = slices.Grow(r.Batch.Floats, floats)
	return nil
}

// countFloats returns the number of float samples before the first error in the body.
func (r *Request) countFloats(seriesField int32, requestTypes []int) (floats int) {
	const sampleField = 2 // in both versions
	sampleOnly := []int{undeclared, wireBytes}
	for i := 0; i < len(r.Buf); {
		number, from, to, err := r.readMessage(r.Buf, i, requestTypes)
		for err == nil && number == seriesField && from < to {
			var f field
			if f, from, err = r.readField(r.Buf[:to], from, sampleOnly); err == nil && f.number == sampleField {
				floats++
			}
		}
		if i = to; err != nil {
			break
		}
	}
	return floats
}
