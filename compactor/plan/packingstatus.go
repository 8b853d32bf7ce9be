package plan

import (
	"fmt"
	"strings"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// PackingStatus describes a tenant's packed blocks, and the blocks that wait for a change of their format.
// Waiting blocks do not count as compaction lag, because queries do not depend on the format.
type PackingStatus struct {
	manifest.Packing

	// ToPack and ToUnpack count the blocks whose job only changes the format, and is planned or has failed.
	ToPack   int `json:"blocks_to_pack"`
	ToUnpack int `json:"blocks_to_unpack"`
}

// countJob counts the input of j if j only changes its format.
func (s *PackingStatus) countJob(j *Job) {
	switch {
	case !j.FormatOnly:
	case j.Format == manifest.FormatPacked:
		s.ToPack++
	default:
		s.ToUnpack++
	}
}

// Text writes a human-readable summary to b. It writes nothing if the tenant does not use packing.
func (s *PackingStatus) Text(b *strings.Builder) {
	if s.Blocks > 0 {
		fmt.Fprintf(b, "packed blocks: %d, %s, about %s if unpacked\n",
			s.Blocks, unitfmt.Bytes(s.Bytes), unitfmt.Bytes(s.UnpackedBytes))
	}
	if s.ToPack > 0 {
		fmt.Fprintf(b, "blocks waiting to be packed: %d\n", s.ToPack)
	}
	if s.ToUnpack > 0 {
		fmt.Fprintf(b, "blocks waiting to be unpacked: %d\n", s.ToUnpack)
	}
}
