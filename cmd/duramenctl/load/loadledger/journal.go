package loadledger

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/internal/fsutil"
)

// record is one line of a journal. A line consists of the hexadecimal CRC-32C of the JSON encoding,
// a space, and the JSON encoding. Exactly one field is set, and the first record must set Run. If
// the last line is truncated or has a wrong checksum, it is treated as a torn write and ignored.
type record struct {
	Run *loadplan.Config `json:"run,omitempty"`
	// Claim declares that requests for all scrapes below this number may be sent from now on.
	Claim int `json:"claim,omitempty"`
	// Note holds the result of one request as four numbers: tenant, chunk, scrape and outcome.
	Note []int `json:"note,omitempty"`
	// End marks a clean shutdown. No request is in flight, and all earlier claims are released.
	End bool `json:"end,omitempty"`
}

// claimAhead is the number of scrapes that one claim covers. Claims are batched because each needs
// an fsync.
const claimAhead = 64

// syncInterval is how often recorded outcomes are synced to disk. An outcome lost in a power
// failure reads as Unknown, because its scrape was claimed.
const syncInterval = time.Second

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrCorrupt means that a file is not a journal, or is corrupt before its last record. The file
// cannot be used for verification.
var ErrCorrupt = errors.New("not a ledger file, or corrupt")

// Journal appends request outcomes to a ledger file. It is safe for concurrent use. After a failed
// write, all later writes fail.
type Journal struct {
	mu      sync.Mutex
	file    *os.File
	claimed int
	limit   int // total number of scrapes in the run
	// unsettled is true while an earlier sender that did not shut down cleanly may have sent
	// requests that are not recorded.
	unsettled bool
	synced    time.Time
	err       error
	now       func() time.Time
}

// Create creates a ledger file for the run cfg and returns its Journal. It fails if the file
// already exists.
func Create(path string, cfg loadplan.Config) (*Journal, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("create ledger: %w", err)
	}
	j := &Journal{file: file, limit: cfg.Scrapes, now: time.Now}
	if err := errors.Join(j.append(record{Run: &cfg}), j.sync(), fsutil.SyncDir(filepath.Dir(path))); err != nil {
		return nil, errors.Join(fmt.Errorf("create ledger %s: %w", path, err), file.Close())
	}
	return j, nil
}

// Resume reopens a ledger file to continue its run, and returns its Journal and current contents.
// It truncates a torn last record.
func Resume(path string) (*Journal, *Ledger, error) {
	ledger, size, err := read(path)
	if err != nil {
		return nil, nil, err
	}
	file, err := os.OpenFile(path, os.O_WRONLY, 0o644)
	if err != nil {
		return nil, nil, fmt.Errorf("resume ledger: %w", err)
	}

	j := &Journal{file: file, claimed: ledger.claimed, limit: ledger.Config().Scrapes, now: time.Now}
	j.unsettled = ledger.claimed > 0
	_, err = file.Seek(size, io.SeekStart)
	if err = errors.Join(file.Truncate(size), err, j.sync()); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("resume ledger %s: %w", path, err), file.Close())
	}
	return j, ledger, nil
}

// Claim durably records that requests for the given scrape may be sent. The caller must call Claim
// before sending any such request.
func (j *Journal) Claim(scrape int) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if scrape < j.claimed || j.err != nil {
		return j.err
	}

	to := max(j.claimed, min(scrape+claimAhead, j.limit), scrape+1)
	if err := j.append(record{Claim: to}); err != nil {
		return err
	}
	j.claimed = to
	return j.sync()
}

// Record appends the outcome of a request to the journal. The record immediately survives a crash
// of the process. Records are synced to disk at most once per syncInterval, so a power failure can
// lose the latest ones.
func (j *Journal) Record(tenant, chunk, scrape int, f Outcome) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if err := j.append(record{Note: []int{tenant, chunk, scrape, int(f)}}); err != nil {
		return err
	}
	if j.now().Sub(j.synced) < syncInterval {
		return nil
	}
	return j.sync()
}

// Settle declares that the run was sent to its end. All requests that an earlier, crashed sender
// left unrecorded have then been resent and recorded.
func (j *Journal) Settle() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.unsettled = false
}

// Close marks the ledger as cleanly closed, which asserts that every sent request is recorded, and
// closes the file. If the journal was resumed after a crash and Settle was not called, Close omits
// the mark, so the earlier claims remain in force.
func (j *Journal) Close() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.file == nil {
		return nil
	}

	var err error
	if !j.unsettled {
		err = j.append(record{End: true})
	}
	if err == nil {
		err = j.sync()
	}
	err = errors.Join(err, j.file.Close())
	j.file, j.err = nil, os.ErrClosed
	return err
}

func (j *Journal) append(r record) error {
	if j.err != nil {
		return j.err
	}
	text, err := json.Marshal(r)
	if err == nil {
		_, err = fmt.Fprintf(j.file, "%08x %s\n", crc32.Checksum(text, castagnoli), text)
	}
	if err != nil {
		j.err = fmt.Errorf("write ledger: %w", err)
	}
	return j.err
}

func (j *Journal) sync() error {
	if j.err == nil {
		if err := j.file.Sync(); err != nil {
			j.err = fmt.Errorf("sync ledger: %w", err)
		}
		j.synced = j.now()
	}
	return j.err
}

// Read loads the ledger file at path. It ignores a torn last record.
func Read(path string) (*Ledger, error) {
	ledger, _, err := read(path)
	return ledger, err
}

// read is like Read but also returns the file size without the torn last record.
func read(path string) (*Ledger, int64, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, 0, fmt.Errorf("read ledger: %w", err)
	}
	ledger, size, err := decode(data)
	if err != nil {
		return nil, 0, fmt.Errorf("read ledger %s: %w", path, err)
	}
	return ledger, int64(size), nil
}

// decode parses the contents of a ledger file. It also returns the length of the valid prefix,
// which excludes a torn last record.
func decode(data []byte) (l *Ledger, size int, err error) {
	for size < len(data) {
		line, rest, whole := bytes.Cut(data[size:], []byte("\n"))
		r, err := decodeRecord(line)
		switch {
		case err == nil && whole && l == nil && r.Run != nil:
			l, err = newLedger(*r.Run)
		case err == nil && whole && l != nil:
			err = l.apply(r)
		case l != nil && len(bytes.Trim(rest, "\x00")) == 0: // A power failure can leave zeros at the end of the file.
			return l, size, nil
		case err == nil:
			err = errors.New("first record must define the run")
		}
		if err != nil {
			return nil, 0, fmt.Errorf("%w: record at byte %d: %w", ErrCorrupt, size, err)
		}
		size = len(data) - len(rest)
	}
	if l == nil {
		return nil, 0, fmt.Errorf("%w: file is empty", ErrCorrupt)
	}
	return l, size, nil
}

func decodeRecord(line []byte) (r record, err error) {
	sum, text, _ := bytes.Cut(line, []byte(" "))
	if string(sum) != fmt.Sprintf("%08x", crc32.Checksum(text, castagnoli)) {
		return r, errors.New("checksum mismatch")
	}
	return r, json.Unmarshal(text, &r)
}

func (l *Ledger) apply(r record) error {
	cfg := l.Config()
	l.closed = r.End
	switch {
	case r.End:
		l.claimed = 0
	case r.Claim > 0 && r.Claim <= cfg.Scrapes:
		l.claimed = max(l.claimed, r.Claim)
	case len(r.Note) == 4:
		tenant, chunk, scrape, outcome := r.Note[0], r.Note[1], r.Note[2], r.Note[3]
		if min(tenant, chunk, scrape) < 0 || tenant >= len(cfg.Tenants) || chunk >= l.plan.Chunks() ||
			scrape >= cfg.Scrapes ||
			outcome <= int(NeverSent) || outcome > int(Acknowledged) {
			return fmt.Errorf("tenant %d, chunk %d, scrape %d or outcome %d is out of range",
				tenant, chunk, scrape, outcome)
		}
		return l.set(tenant, chunk, scrape, Outcome(outcome))
	default:
		return fmt.Errorf("invalid record for this run: %+v", r)
	}
	return nil
}
