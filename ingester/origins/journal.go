package origins

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

const (
	currentFile, previousFile = "streams", "streams.old"
	// A record has the hash of a series' labels (8 bytes) and its stream (4 bytes), both little-endian. It needs
	// no checksum, because a corrupt record affects at most one warning.
	recordBytes = 12
	// journalEntryBytes is the memory of a map entry, with room to grow.
	journalEntryBytes = 32
	// minGenerationRecords lets a tenant with few series in the head remember its earlier imports.
	minGenerationRecords = 16 << 10
	minJournalBudget     = 4 * minGenerationRecords * journalEntryBytes
)

// journal holds the last exclusive stream of each series. It outlasts restarts and head compactions. Its size is
// bounded by two generations, each of which has a map and an append-only file.
type journal struct {
	dir               string
	current, previous map[uint64]uint32 // by the hash of the labels
	generation        uint32
	written           int    // number of records in currentFile
	pending           []byte // records that are not written yet
	err               error  // result of the last access to the files
}

// load reads both files. After an error, the journal is usable but incomplete.
func (j *journal) load() {
	var previousErr, err error
	j.previous, _, previousErr = readRecords(filepath.Join(j.dir, previousFile))
	j.current, j.written, err = readRecords(filepath.Join(j.dir, currentFile))
	j.err = errors.Join(previousErr, err)
}

// readRecords returns the streams in a file and the number of its records. It ignores a torn last record.
func readRecords(path string) (streams map[uint64]uint32, records int, _ error) {
	streams = map[uint64]uint32{}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return streams, 0, nil
	}
	records = len(data) / recordBytes
	for r := range slices.Chunk(data[:records*recordBytes], recordBytes) {
		streams[binary.LittleEndian.Uint64(r)] = binary.LittleEndian.Uint32(r[8:])
	}
	return streams, records, err
}

// swap sets the stream of a series. It returns the former stream, or 0 if that is unknown.
func (j *journal) swap(hash uint64, stream uint32) uint32 {
	former, ok := j.current[hash]
	if former == stream {
		return former
	}
	if !ok {
		former = j.previous[hash]
	}
	j.current[hash] = stream
	j.pending = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(j.pending, hash), stream)
	return former
}

// save writes the pending records. It starts a new generation if the current one is full, or while excessBytes
// exceeds the budget. It does so even after an error, to bound the memory.
func (j *journal) save(headSeries int, budget int64) {
	if len(j.pending) > 0 {
		j.err = j.write()
	}
	for j.written+len(j.pending)/recordBytes >= max(2*headSeries, minGenerationRecords) ||
		j.excessBytes(headSeries) > max(budget, minJournalBudget) {
		if j.err = j.write(); j.err == nil {
			j.err = os.Rename(filepath.Join(j.dir, currentFile), filepath.Join(j.dir, previousFile))
		}
		j.previous, j.current, j.written, j.pending = j.current, map[uint64]uint32{}, 0, nil
		j.generation++
	}
}

// write puts the pending records after the written records, and removes anything else from currentFile. It does
// not sync, because a warning does not justify that latency.
func (j *journal) write() error {
	f, err := os.OpenFile(filepath.Join(j.dir, currentFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return err
	}
	if err = f.Truncate(int64(j.written) * recordBytes); err == nil {
		_, err = f.Write(j.pending)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	j.written, j.pending = j.written+len(j.pending)/recordBytes, nil
	return nil
}

// excessBytes returns the memory beyond one entry per generation for each series in the head.
func (j *journal) excessBytes(headSeries int) int64 {
	return int64(max(len(j.current)+len(j.previous)-2*headSeries, 0)) * journalEntryBytes
}
