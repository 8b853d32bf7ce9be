package packestimate

import (
	"iter"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/timelist"
)

// chunkRange is the time range in milliseconds at which packchunk.Cut divides all but sparse series.
const chunkRange = packchunk.Day / 6

// span holds the first and the last timestamp of a series within a range of the given length.
type span struct{ length, mint, maxt int64 }

// byRange yields the runs of chunks that start in the same time range of the given length.
func byRange(chunks []seriesindex.Chunk, length int64) iter.Seq[[]seriesindex.Chunk] {
	return func(yield func([]seriesindex.Chunk) bool) {
		for rest := chunks; len(rest) > 0; {
			number, n := packchunk.RangeOf(rest[0].MinTime, length), 1
			for n < len(rest) && packchunk.RangeOf(rest[n].MinTime, length) == number {
				n++
			}
			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// spanOf returns the span of a series that corresponds to its packed chunk from mint to maxt.
func spanOf(series []seriesindex.Chunk, mint, maxt int64) span {
	s := span{length: chunkRange}
	if packchunk.RangeOf(mint, chunkRange) != packchunk.RangeOf(maxt, chunkRange) {
		s.length = packchunk.Day
	}
	for part := range byRange(series, s.length) {
		if part[0].MinTime > maxt {
			break
		}
		s.mint, s.maxt = part[0].MinTime, part[len(part)-1].MaxTime
	}
	return s
}

// sharing estimates how many chunks of the whole block have the timestamps of each sampled chunk.
//
// The sampled chunks alone cannot show this. If a block has thousands of targets, most lists occur once in
// the sample, although hundreds of series share each. The sampled pages of the series index describe far
// more series, so sharing counts the series in these pages that have the same span. Series with equal
// spans usually have equal timestamps, and the sampled chunks show how often they do not.
type sharing struct {
	pages []*page
	// series is the estimated number of series in the block for each sampled span.
	series map[span]float64
	// byTimes and byList count the sampled chunks.
	byTimes map[[2]int64]int
	byList  map[uint64]int
}

func newSharing(pages []*page) *sharing {
	s := &sharing{pages: pages, series: map[span]float64{}, byTimes: map[[2]int64]int{}, byList: map[uint64]int{}}
	for _, p := range pages {
		for _, g := range p.groups {
			for _, c := range g.chunks {
				s.series[c.span] = 0
				s.byTimes[[2]int64{c.mint, c.maxt}]++
				s.byList[c.list]++
			}
		}
	}
	return s
}

// count adds the series of a page to the sampled spans. It must be called once for each page.
func (s *sharing) count(p *page, decoded *seriesindex.Page) error {
	inPage := map[span]float64{}
	for i := range decoded.Len() {
		for _, length := range [...]int64{chunkRange, packchunk.Day} {
			for part := range byRange(decoded.Chunks(i), length) {
				key := span{length, part[0].MinTime, part[len(part)-1].MaxTime}
				if _, sampled := s.series[key]; sampled {
					s.series[key] += p.weight
					inPage[key]++
				}
			}
		}
	}

	// A chunk's own page is always in the sample, so for that chunk it represents no other page.
	for _, g := range p.groups {
		for i := range g.chunks {
			g.chunks[i].pageCorrection = inPage[g.chunks[i].span] * (1 - p.weight)
		}
	}
	return nil
}

// users returns the estimated number of chunks in the block that have the timestamps of c, including c.
func (s *sharing) users(c packedChunk) float64 {
	if c.listBytes >= maxListBytes {
		return 1
	}
	others := max(0, s.series[c.span]+c.pageCorrection-1)
	if similar := s.byTimes[[2]int64{c.mint, c.maxt}]; similar > 1 {
		others *= float64(s.byList[c.list]-1) / float64(similar-1)
	}
	return 1 + others
}

// extrapolate returns the size of the block's chunk files after packing, plus the change in the size of its
// TSDB index. plainBytes is their size before. At least one group must be packed.
func (s *sharing) extrapolate(plainBytes int64) float64 {
	// whole is the size if all chunks keep their timestamps. Sharing reduces it by saved, and adds a list
	// file of size lists. The sums are fractions of the plain size, weighted by the hits.
	var hits, whole, saved, lists float64
	for _, p := range s.pages {
		for _, g := range p.groups {
			if !g.packed {
				continue
			}
			hits += float64(g.hits)
			weight := float64(g.hits) / float64(g.bytes)
			whole += weight * float64(g.fixedBytes)
			for _, c := range g.chunks {
				whole += weight * float64(c.wholeBytes)
				if users := s.users(c); users >= 1.5 { // The first user keeps its timestamps.
					saved += weight * float64(c.wholeBytes-c.valuesBytes) * (users - 1) / users
					lists += weight * float64(c.listBytes) / users
				}
			}
		}
	}

	scale := float64(plainBytes) / hits
	// Once the list file is full, chunks with other timestamps keep them.
	fitting := min(1, timelist.MaxFileBytes/max(1, lists*scale))
	return scale * (whole + fitting*(timelist.Files*lists-saved))
}
