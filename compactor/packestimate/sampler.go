package packestimate

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// concurrentReads hides the latency of object storage. All other work uses one goroutine.
	concurrentReads = 8
	// groupBytes is the size up to which adjacent series are sampled together. It is about two series of a day.
	groupBytes = 16 << 10
	// maxSeriesBytes is the size above which only a part of a series is sampled.
	maxSeriesBytes = 128 << 10
	// maxDecodedPageBytes excludes pages with huge labels. A typical page takes less than 1 MiB.
	maxDecodedPageBytes = 16 << 20
)

// These constants convert sizes to the memory that is charged for them.
const (
	// directoryExpansion covers the decompression and decoding of a table of contents.
	directoryExpansion = 8
	// bytesPerSample covers a decoded sample and the buffers of the encoder.
	bytesPerSample = 64
	// bytesPerChunk covers the location of a sampled chunk, its packedChunk and their entries in maps.
	bytesPerChunk = 256
)

// sampler estimates the packed size of one block. It is used once.
type sampler struct {
	bkt    bucket.Bucket
	tenant string
	block  *manifest.Block
	left   budget
	random *rand.Rand
	charge *memaccount.Charge

	decoder   *seriesindex.Decoder
	directory *seriesindex.Directory
	pages     []*page

	series    int // number of packed series
	readBytes atomic.Int64
}

// page is a sampled page of the series index.
type page struct {
	pick

	data []byte // compressed
	// weight is the number of pages that this page represents, which is the inverse of its probability.
	weight float64
	groups []*group
}

// group is a sampled run of adjacent series of one page.
type group struct {
	series [][]seriesindex.Chunk
	bytes  int64
	// hits is the number of sampled positions in the group.
	hits  int
	reads []read

	// The packer sets the remaining fields. fixedBytes is the size of the copied chunks plus the change in
	// the size of the TSDB index.
	packed     bool
	fixedBytes int64
	chunks     []packedChunk
}

// read is a range of a chunk file that consists of whole chunks.
type read struct {
	segment        uint32
	offset, length int64
	data           []byte
}

// packedSize returns the estimated manifest.Block.SizeBytes of the block after packing.
func (s *sampler) packedSize(ctx context.Context) (_ float64, err error) {
	defer s.charge.Release()
	if s.decoder, err = seriesindex.NewDecoder(); err != nil {
		return 0, err
	}
	defer s.decoder.Close()

	if err := s.readDirectory(ctx); err != nil {
		return 0, err
	}
	chunkBytes := s.pickPages()
	if err := s.readPages(ctx); err != nil {
		return 0, err
	}
	if err := s.visitPages(ctx, s.pickGroups); err != nil {
		return 0, err
	}
	if err := s.packGroups(ctx); err != nil {
		return 0, err
	}
	if s.series == 0 {
		return 0, errkind.New(errkind.Unprocessable, "the sampled series exceed the read limits of an estimate")
	}

	lists := newSharing(s.pages)
	if err := s.visitPages(ctx, lists.count); err != nil {
		return 0, err
	}
	return float64(max(0, s.block.SizeBytes-chunkBytes)) + lists.extrapolate(chunkBytes), nil
}

// reserve charges n more bytes, until the estimate of the block is complete.
func (s *sampler) reserve(n int64) error { return s.charge.ResizeOrReject(s.charge.Bytes() + n) }

// read returns a range of a file of the block. It is safe for concurrent use.
func (s *sampler) read(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	data := make([]byte, length)
	s.readBytes.Add(length)
	return data, block.ReadRange(ctx, s.bkt, block.Key(s.tenant, s.block.ULID, name), data, offset)
}

func (s *sampler) readDirectory(ctx context.Context) (err error) {
	index := block.SeriesIndex{Bytes: s.block.SeriesIndexBytes}
	left := int64(maxDirectoryBytes)
	s.directory, index.DirectoryBytes, err = block.ReadDirectory(index.Bytes, s.block.DirectoryBytes,
		func(offset, length int64) ([]byte, error) {
			if left -= length; left < 0 {
				return nil, fmt.Errorf("%w: the table of contents is larger than the manifest specifies",
					seriesindex.ErrCorrupt)
			}
			if err := s.reserve(directoryExpansion * length); err != nil {
				return nil, err
			}
			return s.read(ctx, block.SeriesIndexName, offset, length)
		})
	if errors.Is(err, seriesindex.ErrCorrupt) {
		return errkind.Wrap(errkind.Corrupt, err)
	} else if err != nil {
		return err
	}
	if err := block.CheckDirectory(s.directory, index, *s.block, nil); err != nil {
		return errkind.Wrap(errkind.Corrupt, err)
	}
	return s.charge.ResizeOrReject(s.directory.Bytes())
}

// pickPages sets s.pages, and returns the size of all chunks of the block. The pages are in random order, so
// an exhausted budget does not exclude the metrics at the end of the alphabet.
func (s *sampler) pickPages() (chunkBytes int64) {
	sizes := make([]int64, s.directory.Pages())
	for i := range sizes {
		sizes[i] = s.directory.Page(i).ChunkBytes
		chunkBytes += sizes[i]
	}
	picks := pickBySize(sizes, s.left.positions, s.random)
	s.random.Shuffle(len(picks), func(i, j int) { picks[i], picks[j] = picks[j], picks[i] })

	positions := 0
	for _, p := range picks {
		e := s.directory.Page(p.index)
		if e.Length > s.left.pageBytes || e.Memory() > min(s.left.decodedPageBytes, maxDecodedPageBytes) {
			continue
		}
		s.left.pageBytes -= e.Length
		s.left.decodedPageBytes -= e.Memory()
		positions += len(p.offsets)
		s.pages = append(s.pages, &page{pick: p})
	}
	for _, p := range s.pages {
		p.weight = max(1, float64(chunkBytes)/float64(positions)/float64(sizes[p.index]))
	}
	return chunkBytes
}

func (s *sampler) readPages(ctx context.Context) error {
	var compressed, decoded int64
	for _, p := range s.pages {
		e := s.directory.Page(p.index)
		compressed += e.Length
		decoded = max(decoded, e.Memory())
	}
	if err := s.reserve(compressed + decoded); err != nil {
		return err
	}
	return parallel.Each(ctx, len(s.pages), concurrentReads, func(ctx context.Context, i int) (err error) {
		e := s.directory.Page(s.pages[i].index)
		s.pages[i].data, err = s.read(ctx, block.SeriesIndexName, e.Offset, e.Length)
		return err
	})
}

// visitPages decodes the sampled pages one at a time, because together they could take hundreds of megabytes.
func (s *sampler) visitPages(ctx context.Context, visit func(*page, *seriesindex.Page) error) error {
	for _, p := range s.pages {
		if err := ctx.Err(); err != nil {
			return err
		}
		decoded, err := s.directory.DecodePage(s.decoder, p.index, p.data)
		if err != nil {
			return errkind.Wrap(errkind.Corrupt, err)
		}
		if err := visit(p, decoded); err != nil {
			return err
		}
	}
	return nil
}

// pickGroups divides the series of a page into groups, and keeps each group that contains a sampled position.
func (s *sampler) pickGroups(p *page, decoded *seriesindex.Page) error {
	offsets, start := p.offsets, int64(0)
	for next := 0; next < decoded.Len() && len(offsets) > 0; {
		first, size := next, sizeOf(decoded.Chunks(next))
		for next++; next < decoded.Len() && size+sizeOf(decoded.Chunks(next)) <= groupBytes; next++ {
			size += sizeOf(decoded.Chunks(next))
		}

		if hits, _ := slices.BinarySearch(offsets, start+size); hits > 0 {
			g, position := &group{hits: hits}, offsets[s.random.IntN(hits)]-start
			for i := first; i < next; i++ {
				g.add(shorten(decoded.Chunks(i), position))
			}
			if err := s.keep(p, g); err != nil {
				return err
			}
			offsets = offsets[hits:]
		}
		start += size
	}
	return nil
}

// keep adds g to p if g fits into the budget.
func (s *sampler) keep(p *page, g *group) error {
	if g.bytes == 0 || g.bytes > s.left.chunkBytes || len(g.reads) > s.left.chunkRequests {
		return nil
	}
	s.left.chunkBytes -= g.bytes
	s.left.chunkRequests -= len(g.reads)
	p.groups = append(p.groups, g)

	var chunks int64
	for _, series := range g.series {
		chunks += int64(len(series))
	}
	return s.reserve(g.bytes + chunks*bytesPerChunk)
}

func (g *group) add(chunks []seriesindex.Chunk) {
	g.series = append(g.series, slices.Clone(chunks))
	for _, c := range chunks {
		offset, length := int64(c.Offset), int64(c.Length)
		g.bytes += length
		if n := len(g.reads) - 1; n >= 0 && g.reads[n].segment == c.Segment &&
			g.reads[n].offset+g.reads[n].length == offset {
			g.reads[n].length += length
		} else {
			g.reads = append(g.reads, read{segment: c.Segment, offset: offset, length: length})
		}
	}
}

func sizeOf(chunks []seriesindex.Chunk) (size int64) {
	for _, c := range chunks {
		size += int64(c.Length)
	}
	return size
}

// shorten limits the chunks of a series to maxSeriesBytes. Of a larger series, it returns the range of one
// packed chunk around the given offset, or the beginning of that range.
func shorten(chunks []seriesindex.Chunk, offset int64) []seriesindex.Chunk {
	if sizeOf(chunks) <= maxSeriesBytes {
		return chunks
	}
	for part := range byRange(chunks, chunkRange) {
		size := sizeOf(part)
		if offset -= size; offset >= 0 {
			continue
		}
		n := len(part)
		for ; size > maxSeriesBytes; n-- {
			size -= int64(part[n-1].Length)
		}
		kept := slices.Clone(part[:n])
		if n > 0 { // The span must stay that of the whole range, or no other series would match it.
			kept[n-1].MaxTime = part[len(part)-1].MaxTime
		}
		return kept
	}
	return nil
}

// packGroups reads and packs the groups in random order, until the budget of samples is exhausted.
func (s *sampler) packGroups(ctx context.Context) error {
	var groups []*group
	for _, p := range s.pages {
		groups = append(groups, p.groups...)
	}
	s.random.Shuffle(len(groups), func(i, j int) { groups[i], groups[j] = groups[j], groups[i] })

	p := &packer{reserve: s.reserve}
	if err := s.reserve(packchunk.MaxSamples * bytesPerSample); err != nil {
		return err
	}
	for batch := range slices.Chunk(groups, concurrentReads) {
		if err := s.readGroups(ctx, batch); err != nil {
			return err
		}
		for _, g := range batch {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := p.packGroup(g); err != nil {
				return err
			}
			s.series += len(g.series)
			if p.samples >= s.left.samples {
				return nil
			}
		}
	}
	return nil
}

func (s *sampler) readGroups(ctx context.Context, groups []*group) error {
	return parallel.Each(ctx, len(groups), concurrentReads, func(ctx context.Context, i int) (err error) {
		for j := range groups[i].reads {
			r := &groups[i].reads[j]
			if r.data, err = s.read(ctx, block.SegmentName(int(r.segment)+1), r.offset, r.length); err != nil {
				return err
			}
		}
		return nil
	})
}
