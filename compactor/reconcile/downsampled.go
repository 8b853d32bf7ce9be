package reconcile

import (
	"context"
	"slices"

	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// loadConversions sets in.conversions.
func (s *scan) loadConversions(ctx context.Context, in *planInput) (err error) {
	for _, c := range in.candidates {
		if c.verdict == verdictDownsampled && in.listing.hasConversions {
			in.conversions, err = extent.ReadRecords(ctx, s.bkt, s.tenant)
			break
		}
	}
	return err
}

// withDownsampledRanges adds a gap to lost for each time range that only downsampled blocks have. These
// are the ranges that "duramenctl blocks upload -downsampled" converts. The scan does not convert them
// itself, because the result is inexact, and a running Thanos compactor would delete it.
func (p *plan) withDownsampledRanges(lost []manifest.LostRange, listed []manifest.Block) []manifest.LostRange {
	var covering []extent.Extent
	for id, c := range p.candidates {
		marked := !p.listing.dirs[id].markedAt.IsZero()
		if c.verdict != verdictDownsampled || marked || p.manifest.PredatesTenantDeletion(&c.block) {
			continue
		}
		if covering == nil {
			covering = slices.Clone(p.conversions)
			for i := range listed {
				covering = append(covering, extent.Of(&listed[i]))
			}
		}
		for _, gap := range extent.Uncovered(extent.Of(&c.block), covering, false) {
			// Raw blocks often start at their first sample, which leaves short gaps between them.
			if gap.MaxTime-gap.MinTime >= c.resolution {
				lost = withGap(lost,
					manifest.LostRange{MinTime: gap.MinTime, MaxTime: gap.MaxTime, Reason: downsampledReason})
			}
		}
	}
	return lost
}
