package tsdbquery

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"
	"weak"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// blockFiles holds the memory-mapped index and chunk files of one local block. It stores the position
// of every symbol (eight bytes each), so that a label lookup takes constant time. In contrast,
// Prometheus' index reader scans 16 symbols per lookup on average.
type blockFiles struct {
	id       ulid.ULID
	index    []byte
	symbols  []symbolSpan
	segments [][]byte // chunk segment files
	mapped   [][]byte
	series   atomic.Pointer[seriesList] // see allSeries
	hashes   func() *hashCache          // allocates the cache for the first sharded query
}

// symbolSpan is the position of a symbol's bytes in the index.
type symbolSpan struct{ offset, length uint32 }

// openBlockFiles maps the files of the block in dir. The TSDB must have opened the block already,
// which verifies the checksum of its symbol table.
func openBlockFiles(dir string) (f *blockFiles, err error) {
	f = &blockFiles{}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.close())
		}
	}()

	if f.index, err = f.mmap(filepath.Join(dir, block.IndexName)); err != nil {
		return nil, err
	}
	for n := 1; ; n++ {
		segment, err := f.mmap(filepath.Join(dir, block.SegmentName(n)))
		if errors.Is(err, fs.ErrNotExist) {
			break
		}
		if err != nil {
			return nil, err
		}
		f.segments = append(f.segments, segment)
	}

	toc := blockreader.Cursor{B: f.index[max(0, len(f.index)-blockreader.TOCBytes):]}
	at := toc.Uint64() + blockreader.LengthBytes
	seriesStart, seriesEnd := toc.Uint64(), min(toc.Uint64(), uint64(len(f.index)))
	f.hashes = sync.OnceValue(func() *hashCache { return newHashCache(seriesStart, seriesEnd) })
	if toc.Err != nil || at+4 > uint64(len(f.index)) {
		return nil, blockreader.ErrEnd
	}

	c := blockreader.Cursor{B: f.index[at+4:]}
	for range binary.BigEndian.Uint32(f.index[at:]) {
		n := c.Uvarint()
		if c.Err != nil || n > uint64(len(c.B)) {
			return nil, blockreader.ErrEnd
		}
		//nolint:gosec // The symbol table is within the first 4 GiB.
		f.symbols = append(f.symbols, symbolSpan{offset: uint32(len(f.index) - len(c.B)), length: uint32(n)})
		c.B = c.B[n:]
	}
	return f, nil
}

// mmap maps a file until close is called. It keeps no file descriptor, because the budget of a tenant covers only
// those of its TSDB.
func (f *blockFiles) mmap(path string) (data []byte, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if data, err = unix.Mmap(int(file.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED); err != nil {
		return nil, fmt.Errorf("mmap %s: %w", path, err)
	}
	f.mapped = append(f.mapped, data)
	return data, nil
}

func (f *blockFiles) close() error {
	var err error
	for _, m := range f.mapped {
		err = errors.Join(err, unix.Munmap(m))
	}
	return err
}

// readSeries reads the index entry of a series. It appends the symbol numbers of the label names
// and values to dst, alternating between them. It also returns a cursor at the list of the series'
// chunks.
func (f *blockFiles) readSeries(dst []uint32, ref storage.SeriesRef) ([]uint32, blockreader.Cursor, error) {
	entry, err := readEntry(f.index, uint64(ref)*blockreader.SeriesAlign, 0)
	if err != nil {
		return dst, blockreader.Cursor{}, err
	}

	c := blockreader.Cursor{B: entry}
	count := c.Uvarint()
	if c.Err != nil || count > uint64(len(c.B)) {
		return dst, c, blockreader.ErrEnd
	}
	rest := c.B
	for range 2 * count {
		n, used := binary.Uvarint(rest)
		if used <= 0 || n >= uint64(len(f.symbols)) {
			return dst, c, blockreader.ErrEnd
		}
		dst, rest = append(dst, uint32(n)), rest[used:] //nolint:gosec // The number of symbols has 32 bits.
	}
	return dst, blockreader.Cursor{B: rest}, nil
}

// readChunk verifies the checksum of a chunk. Its data is not copied, and points into the mapped file.
func (f *blockFiles) readChunk(at *blockreader.Chunk) (chunkenc.Encoding, []byte, error) {
	if at.Segment > len(f.segments) {
		return 0, nil, blockreader.ErrEnd
	}
	//nolint:gosec // It was read as a 32-bit value.
	record, err := readEntry(f.segments[at.Segment-1], uint64(at.Offset), chunks.ChunkEncodingSize)
	if err != nil {
		return 0, nil, err
	}
	return chunkenc.Encoding(record[0]), record[chunks.ChunkEncodingSize:], nil
}

// equalLabels reports whether lset consists of the symbols that readSeries returned. That is
// cheaper than building labels from the symbols.
func (f *blockFiles) equalLabels(symbols []uint32, lset labels.Labels) bool {
	equal := true
	lset.Range(func(l labels.Label) {
		equal = equal && len(symbols) > 0 && l == labels.Label{Name: f.symbol(symbols[0]), Value: f.symbol(symbols[1])}
		if equal {
			symbols = symbols[2:]
		}
	})
	return equal && len(symbols) == 0
}

// buildLabels returns the labels for the symbols that readSeries returned. The result does not
// refer to mapped memory.
func (f *blockFiles) buildLabels(symbols []uint32, b *labels.ScratchBuilder) labels.Labels {
	b.Reset()
	for ; len(symbols) > 0; symbols = symbols[2:] {
		b.Add(f.symbol(symbols[0]), f.symbol(symbols[1]))
	}
	return b.Labels()
}

// symbol returns symbol n of the index without copying it. The string is valid only while the file
// is mapped.
func (f *blockFiles) symbol(n uint32) string {
	at := f.symbols[n]
	//nolint:gosec // openBlockFiles has checked the bounds.
	return unsafe.String((*byte)(unsafe.Add(unsafe.Pointer(unsafe.SliceData(f.index)), at.offset)), at.length)
}

// readEntry returns the data of the record at offset off in a TSDB index or chunk file, after
// verifying its checksum. A record consists of a length field, a fixed-size prefix, a payload of
// that length, and a checksum. The result includes the prefix, such as a chunk's encoding byte. The
// "prefix" argument is its size in bytes.
func readEntry(file []byte, off, prefix uint64) ([]byte, error) {
	if off >= uint64(len(file)) {
		return nil, blockreader.ErrEnd
	}
	n, used := binary.Uvarint(file[off:])
	if used <= 0 {
		return nil, blockreader.ErrEnd
	}

	rest := file[off+uint64(used):]
	if n > uint64(len(rest)) || n+prefix+crc32.Size > uint64(len(rest)) {
		return nil, blockreader.ErrEnd
	}
	n += prefix
	if !blockreader.Intact(rest[:n], rest[n:]) {
		return nil, blockreader.ErrChecksum
	}
	return rest[:n:n], nil
}

// mappedBlocks caches the memory-mapped files of the local blocks that were queried. The files of a
// block are unmapped during garbage collection, once neither the TSDB nor a query uses the block.
type mappedBlocks struct {
	mu    sync.Mutex
	files map[weak.Pointer[tsdb.Block]]*blockFiles
}

// get returns the mapped files of a block. They stay valid while the caller holds a reference to b.
func (m *mappedBlocks) get(b *tsdb.Block) (*blockFiles, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := weak.Make(b)
	if f := m.files[key]; f != nil {
		return f, nil
	}

	f, err := openBlockFiles(b.Dir())
	if err != nil {
		return nil, err
	}
	if m.files == nil {
		m.files = map[weak.Pointer[tsdb.Block]]*blockFiles{}
	}
	f.id, m.files[key] = b.Meta().ULID, f

	runtime.AddCleanup(b, func(f *blockFiles) {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.files, key)
		_ = f.close() // The files are read-only, so an error loses no data.
	}, f)
	return f, nil
}
