package manifest

// Format selects the encoding of the float chunks in a new block. With the zero value, the block is packed if
// any of its inputs is.
type Format string

const (
	// FormatPacked selects packed chunks.
	FormatPacked Format = "packed"
	// FormatPlain selects the chunks of Prometheus.
	FormatPlain Format = "plain"
)

// Packing summarizes the packed blocks of a tenant.
type Packing struct {
	Blocks int `json:"blocks"`
	// Bytes and UnpackedBytes are the sums of Block.SizeBytes and Block.UnpackedBytes.
	Bytes         int64 `json:"bytes"`
	UnpackedBytes int64 `json:"unpacked_bytes"`
}

// Packing returns the number and the sizes of the packed blocks.
func (m *Manifest) Packing() (p Packing) {
	for i := range m.Blocks {
		if b := &m.Blocks[i]; b.Packed {
			p.Blocks++
			p.Bytes += b.SizeBytes
			p.UnpackedBytes += b.UnpackedBytes
		}
	}
	return p
}

// HasPackedData reports whether m lists a packed block or a packed rollup.
func (m *Manifest) HasPackedData() bool {
	for i := range m.Rollups {
		if m.Rollups[i].Packed {
			return true
		}
	}
	return m.Packing().Blocks > 0
}
