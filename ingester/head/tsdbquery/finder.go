package tsdbquery

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// Finder finds series in one local block by their exact labels. It uses a binary search, because the index sorts
// its series by labels. A querier would instead read the postings of every label. It ignores tombstones, and is not
// safe for concurrent use.
type Finder struct {
	block *tsdb.Block
	files *blockFiles
	*seriesList

	wanted  []string // the names and values of the searched labels
	symbols []uint32
	// chunks belongs to the series last, because one series is often searched several times in a row.
	last   labels.Labels
	chunks []blockreader.Chunk
}

// NewFinder returns a Finder for a block of the TSDB.
func (o *Opener) NewFinder(b *tsdb.Block) (*Finder, error) {
	files, err := o.mapped.get(b)
	if err != nil {
		return nil, fmt.Errorf("memory-map block %s: %w", b, err)
	}
	list, err := files.allSeries(b)
	return &Finder{block: b, files: files, seriesList: list}, err
}

// seriesList holds the references of all series of a block, in the order of their labels.
type seriesList struct {
	refs []uint32
	// hints holds the position at which the last search for a label hash has ended. A backlog searches each series
	// once per request.
	hints []atomic.Uint32
}

// allSeries reads the seriesList on the first call.
func (f *blockFiles) allSeries(b *tsdb.Block) (_ *seriesList, err error) {
	if list := f.series.Load(); list != nil {
		return list, nil
	}
	reader, err := b.Index()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()
	name, value := index.AllPostingsKey()
	postings, err := reader.Postings(context.Background(), name, value)
	if err != nil {
		return nil, err
	}

	refs := make([]uint32, 0, b.Meta().Stats.NumSeries)
	for postings.Next() {
		refs = append(refs, uint32(postings.At())) //nolint:gosec // The index stores references in 32 bits.
	}
	if err := postings.Err(); err != nil {
		return nil, err
	}
	f.series.Store(&seriesList{refs, make([]atomic.Uint32, 4*len(refs)+1)})
	return f.series.Load(), nil
}

// VisitChunks calls visit for the chunks of a series that overlap [mint, maxt], until it returns false. A chunk is
// valid only during the call.
func (f *Finder) VisitChunks(lset labels.Labels, mint, maxt int64, visit func(chunkenc.Chunk) bool) error {
	defer runtime.KeepAlive(f.block) // The files are mapped for as long as the block is reachable.
	if err := f.find(lset); err != nil {
		return fmt.Errorf("find a series in block %s: %w", f.block, err)
	}
	for i := range f.chunks {
		if at := &f.chunks[i]; at.MaxTime < mint || at.MinTime > maxt {
			continue
		}
		enc, data, err := f.files.readChunk(&f.chunks[i])
		var chunk chunkenc.Chunk
		if err == nil {
			chunk, err = chunkenc.FromData(enc, data)
		}
		if err != nil {
			return fmt.Errorf("read a chunk of block %s: %w", f.block, err)
		}
		if !visit(chunk) {
			break
		}
	}
	return nil
}

// find sets f.chunks to the chunks of a series. They are empty if the block lacks it.
func (f *Finder) find(lset labels.Labels) (err error) {
	if labels.Equal(lset, f.last) {
		return nil
	}
	f.last, f.chunks = labels.EmptyLabels(), f.chunks[:0]
	f.wanted = f.wanted[:0]
	lset.Range(func(l labels.Label) { f.wanted = append(f.wanted, l.Name, l.Value) })

	// The hint is only the first position to compare, and its predecessor is the second, so any value is safe.
	hint := &f.hints[lset.Hash()%uint64(len(f.hints))]
	low, high := 0, len(f.refs)
	for step := 0; low < high; step++ {
		middle := (low + high) / 2
		if guess := int(hint.Load()) - step; step < 2 && low <= guess && guess < high {
			middle = guess
		}
		var list blockreader.Cursor
		if f.symbols, list, err = f.files.readSeries(f.symbols[:0], storage.SeriesRef(f.refs[middle])); err != nil {
			return err
		}
		order := slices.CompareFunc(f.symbols, f.wanted,
			func(symbol uint32, text string) int { return strings.Compare(f.files.symbol(symbol), text) })
		switch {
		case order < 0:
			low = middle + 1
		case order > 0:
			high = middle
		default:
			chunks, ok := list.Chunks(f.chunks)
			if !ok {
				return list.Err
			}
			f.chunks, low, high = chunks, middle, middle
		}
	}
	hint.Store(uint32(low)) //nolint:gosec // The number of series has 32 bits.
	f.last = lset
	return nil
}
