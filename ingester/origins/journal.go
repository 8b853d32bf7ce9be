package origins

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

const (
	currentFile, previousFile = "streams", "streams.old"
	// A record has the hash of a series' labels, its source, and a CRC-32 of both. All numbers are little-endian.
	hashBytes    = 8
	payloadBytes = hashBytes + sourceBytes
	recordBytes  = payloadBytes + crc32.Size
	// journalEntryBytes is the memory of a map entry, with room to grow.
	journalEntryBytes = 64
	// minGenerationRecords lets a tenant with few series in the head remember its earlier imports.
	minGenerationRecords = 16 << 10
	minJournalBudget     = 4 * minGenerationRecords * journalEntryBytes
)

// journal holds the source of each series. It outlasts restarts and head compactions. Its size is
// bounded by two generations, each of which has a map and an append-only file.
type journal struct {
	dir               string
	current, previous map[uint64]source // by the hash of the labels
	generation        uint32
	written           int                 // number of records in currentFile
	unsaved           map[uint64]struct{} // keys of current
	err               error               // result of the last access to the files
}

// load reads both files. After an error, the journal is usable but incomplete.
func (j *journal) load() {
	j.unsaved = map[uint64]struct{}{}
	var previousErr, err error
	j.previous, _, previousErr = readRecords(filepath.Join(j.dir, previousFile))
	j.current, j.written, err = readRecords(filepath.Join(j.dir, currentFile))
	j.err = errors.Join(previousErr, err)
}

// readRecords returns the sources in a file and the number of its records. It stops at the first corrupt record.
// A torn last record is no error.
func readRecords(path string) (sources map[uint64]source, records int, _ error) {
	sources = map[uint64]source{}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return sources, 0, nil
	} else if err != nil {
		return sources, 0, err
	}
	defer func() { _ = f.Close() }()

	for in, r := bufio.NewReader(f), make([]byte, recordBytes); ; records++ {
		switch _, err := io.ReadFull(in, r); {
		case errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF):
			return sources, records, nil
		case err != nil:
			return sources, records, err
		case crc32.ChecksumIEEE(r[:payloadBytes]) != binary.LittleEndian.Uint32(r[payloadBytes:]):
			return sources, records, fmt.Errorf("%s: record %d is corrupt", path, records)
		}
		sources[binary.LittleEndian.Uint64(r)] = decodeSource(r[hashBytes:])
	}
}

func (j *journal) get(hash uint64) source { return cmp.Or(j.current[hash], j.previous[hash]) }

func (j *journal) put(hash uint64, s source) {
	if j.current[hash] != s {
		j.current[hash], j.unsaved[hash] = s, struct{}{}
	}
}

// save writes the unsaved records. It starts a new generation if the current one is full, or while excessBytes
// exceeds the budget. It does so even after an error, to bound the memory.
func (j *journal) save(headSeries int, budget int64) {
	limit := max(2*headSeries, minGenerationRecords)
	if j.written > 2*max(len(j.current), minGenerationRecords) { // Most records are outdated.
		j.written = 0
		for hash := range j.current {
			j.unsaved[hash] = struct{}{}
		}
	}
	if len(j.unsaved) > 0 {
		j.err = j.write()
	}
	for len(j.current) >= limit || j.excessBytes(headSeries) > max(budget, minJournalBudget) {
		if j.err = j.write(); j.err == nil {
			j.err = os.Rename(filepath.Join(j.dir, currentFile), filepath.Join(j.dir, previousFile))
		}
		j.previous, j.current, j.written, j.unsaved = j.current, map[uint64]source{}, 0, map[uint64]struct{}{}
		j.generation++
	}
}

// write puts the unsaved records after the written records, and removes anything else from currentFile. It does
// not sync, because a warning does not justify that latency.
func (j *journal) write() error {
	f, err := os.OpenFile(filepath.Join(j.dir, currentFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return err
	}
	if err = f.Truncate(int64(j.written) * recordBytes); err == nil {
		err = j.encodeUnsaved(f)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	j.written, j.unsaved = j.written+len(j.unsaved), map[uint64]struct{}{}
	return nil
}

func (j *journal) encodeUnsaved(w io.Writer) error {
	out, buf := bufio.NewWriter(w), make([]byte, 0, recordBytes)
	for hash := range j.unsaved {
		s := j.current[hash]
		r := s.appendTo(binary.LittleEndian.AppendUint64(buf, hash))
		if _, err := out.Write(binary.LittleEndian.AppendUint32(r, crc32.ChecksumIEEE(r))); err != nil {
			return err
		}
	}
	return out.Flush()
}

// excessBytes returns the memory beyond one entry per generation for each series in the head.
func (j *journal) excessBytes(headSeries int) int64 {
	return int64(max(len(j.current)+len(j.previous)-2*headSeries, 0)) * journalEntryBytes
}
