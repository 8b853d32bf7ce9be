package manifest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/klauspost/compress/zstd"
	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// These constants identify the file formats of the manifest. Encode writes formatVersion, and Decode reads all
// formats from oldestFormat on. Increase formatVersion for every new field. Otherwise, an older release would
// silently drop the field when it updates the manifest. See docs/development/compatibility.md.
const (
	formatVersion = 8
	packedFormat  = 7 // It was written only for manifests with packed data.
	oldestFormat  = 1
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// compressionThreshold is the minimum JSON size, in bytes, at which a manifest is stored compressed.
// Smaller manifests stay human-readable.
const compressionThreshold = 64 << 10

// compressionWindow keeps the encoder small. With the default, clearing its memory dominates a manifest update.
const compressionWindow = 256 << 10

// A large manifest repeats ULIDs megabytes apart: in the blocks, the rollups and the removed blocks.
const (
	largePayload = 2 << 20
	largeWindow  = 8 << 20
)

// Encode serializes m for object storage. The result is a header line with the format version,
// checksum and payload length, followed by JSON. Large JSON payloads are compressed with zstd.
func Encode(m *Manifest) ([]byte, error) {
	stored := m.withoutSources().cloneBlocks()
	stored.shareSources()
	payload, err := json.Marshal(stored)
	if err == nil && len(payload) >= compressionThreshold {
		window, level := compressionWindow, zstd.SpeedFastest
		if len(payload) >= largePayload {
			window, level = largeWindow, zstd.SpeedBetterCompression
		}
		var z *zstd.Encoder
		if z, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(window),
			zstd.WithEncoderLevel(level)); err == nil {
			payload = z.EncodeAll(payload, nil)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("encode version %d of the block manifest of tenant %s: %w", m.Version, m.Tenant, err)
	}
	return append(header(formatVersion, payload), payload...), nil
}

func header(format int, payload []byte) []byte {
	return fmt.Appendf(nil, "duramen-manifest %d crc32c=%08x bytes=%d\n",
		format, crc32.Checksum(payload, castagnoli), len(payload))
}

// Decode parses a stored manifest in the current or an older format. It returns an errkind.Corrupt
// error if the data is corrupt or contains unknown fields.
//
// To save space, a manifest may omit the compaction sources of its blocks. Manifest.SourcesIn then
// names an earlier version of the manifest that has them, and the caller must load them with
// AddSources.
func Decode(data []byte) (*Manifest, error) {
	m, err := decode(data)
	if err != nil {
		return nil, errkind.New(errkind.Corrupt, "decode manifest: %w", err)
	}
	return m, nil
}

func decode(data []byte) (*Manifest, error) {
	end := bytes.IndexByte(data, '\n') + 1
	head, payload := data[:end], data[end:]
	format, err := headerFormat(head, payload)
	if err != nil {
		return nil, err
	}

	if format >= 4 && !bytes.HasPrefix(payload, []byte("{")) {
		z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxObjectBytes))
		if err != nil {
			return nil, err
		}
		defer z.Close()
		if payload, err = z.DecodeAll(payload, nil); err != nil {
			return nil, err
		}
	}

	d := json.NewDecoder(bytes.NewReader(payload))
	d.DisallowUnknownFields()
	var m Manifest
	if err := d.Decode(&m); err != nil {
		return nil, err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected data after the JSON payload of the block manifest")
	}

	m.normalize()
	if err := m.resolveSharedSources(); err != nil {
		return nil, err
	}
	if format < 5 && slices.ContainsFunc(m.Deletions,
		func(d Deletion) bool { return d.Erased != nil || d.RemainderOf != 0 }) {
		return nil, fmt.Errorf("invalid manifest (block list): a series deletion request has fields that format "+
			"version %d does not support", format)
	}
	// The checksum does not cover the format.
	if format <= packedFormat && (format == packedFormat) != m.HasPackedData() {
		return nil, fmt.Errorf("format %d does not match the format of the blocks and rollups", format)
	}
	return m.withoutSources(), m.validate()
}

// headerFormat validates the header line of a manifest file and returns the file's format version. The
// length and checksum in the header must match the payload.
func headerFormat(head, payload []byte) (format int, _ error) {
	var length int
	var sum uint32
	n, _ := fmt.Sscanf(string(head), "duramen-manifest %d crc32c=%08x bytes=%d\n", &format, &sum, &length)
	switch {
	case n >= 1 && (format < oldestFormat || format > formatVersion):
		return 0, fmt.Errorf("block manifest file has unsupported format %d, must be between %d and %d",
			format, oldestFormat, formatVersion)
	case n == 3 && length != len(payload):
		return 0, fmt.Errorf("block manifest is corrupt: payload has %d bytes instead of %d", len(payload), length)
	case n == 3 && sum != crc32.Checksum(payload, castagnoli):
		return 0, errors.New("block manifest is corrupt: checksum does not match")
	// A payload has exactly one valid header per format, so comparing the bytes detects any
	// corruption.
	case !bytes.Equal(head, header(format, payload)):
		return 0, errors.New("invalid header line in the manifest (the tenant's block list)")
	}
	return format, nil
}

// normalize replaces empty optional slices and maps with nil, so that equal manifests have the same
// representation.
func (m *Manifest) normalize() {
	if len(m.Rollups) == 0 {
		m.Rollups = nil
	}
	if len(m.Removed) == 0 {
		m.Removed = nil
	}
	if len(m.Lost) == 0 {
		m.Lost = nil
	}
	if len(m.Deletions) == 0 {
		m.Deletions = nil
	}
	if len(m.Deletions) == 0 || len(m.ImportCursors) == 0 {
		m.ImportCursors = nil
	}
	for i := range m.Deletions {
		if d := &m.Deletions[i]; d.Erased != nil && len(d.Erased) == 0 {
			d.Erased = nil
		}
	}
	for i := range m.Blocks {
		if len(m.Blocks[i].Labels) == 0 {
			m.Blocks[i].Labels = nil
		}
	}
}

// validate checks the invariants of a stored manifest version, such as sort order and unique block
// IDs.
func (m *Manifest) validate() error {
	if m.Tenant == "" || m.Version == 0 || m.SwapID == "" {
		return errors.New(
			"manifest (block list) lacks a required field: tenant, version or unique write ID")
	}
	if m.SourcesIn >= m.Version {
		return fmt.Errorf("invalid block manifest: version %d refers to version %d for its compaction history, but "+
			"may only refer to an earlier version", m.Version, m.SourcesIn)
	}

	seen := make(map[ulid.ULID]struct{}, len(m.Blocks))
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if err := b.validate(); err != nil {
			return err
		}
		if _, twice := seen[b.ULID]; twice {
			return fmt.Errorf("block %s is listed twice in the tenant's block manifest", b.ULID)
		}
		seen[b.ULID] = struct{}{}
		if b.AddedVersion > m.Version {
			return fmt.Errorf("invalid block manifest: block %s claims to be added in manifest version %d, which is "+
				"newer than the manifest itself", b.ULID, b.AddedVersion)
		}
		if b.DeletedThrough > 0 && b.DeletedThrough >= m.NextDeletion {
			return fmt.Errorf("invalid manifest: block %s refers to unknown series deletion request %d",
				b.ULID, b.DeletedThrough)
		}
		if i > 0 && compareBlocks(m.Blocks[i-1], *b) > 0 {
			return fmt.Errorf(
				"invalid manifest: block %s is out of order in the manifest's block list, which must be sorted", b.ULID)
		}
	}

	for i, l := range m.Lost {
		if l.MinTime >= l.MaxTime {
			return fmt.Errorf("block manifest has an invalid record of lost samples: time range from %d to %d is empty",
				l.MinTime, l.MaxTime)
		}
		if i > 0 && compareLost(m.Lost[i-1], l) >= 0 {
			return fmt.Errorf("invalid block manifest: records of lost samples are not sorted: time range from %d to "+
				"%d is out of order", l.MinTime, l.MaxTime)
		}
	}
	return errors.Join(m.validateDeletions(), m.validateRollups(), m.TenantDeletion.validate())
}

func (m *Manifest) validateDeletions() error {
	for i := range m.Deletions {
		d := &m.Deletions[i]
		if err := d.validate(); err != nil {
			return err
		}
		switch {
		case d.ID == 0 || d.ID >= m.NextDeletion:
			return fmt.Errorf("invalid block manifest: deletion request ID %d must be positive and below the "+
				"next free ID %d", d.ID, m.NextDeletion)
		case i > 0 && m.Deletions[i-1].ID >= d.ID:
			return fmt.Errorf("invalid block manifest: series deletion %d is out of order; deletion requests must be "+
				"sorted by ID", d.ID)
		}
	}
	return nil
}

func (d *TenantDeletion) validate() error {
	switch {
	case d == nil:
		return nil
	case d.RequestedAt <= 0 || d.GraceUntil < d.RequestedAt || d.FinishedAt != 0 && d.FinishedAt < d.RequestedAt:
		return fmt.Errorf("invalid tenant deletion times (missing or out of order): requested at %d, grace period "+
			"until %d, finished at %d", d.RequestedAt, d.GraceUntil, d.FinishedAt)
	case d.Blocks < 0 || d.Bytes < 0:
		return fmt.Errorf("invalid record of a tenant deletion: the block count (%d) and size (%d bytes) must not "+
			"be negative", d.Blocks, d.Bytes)
	default:
		return nil
	}
}

// compareLost orders the time ranges of lost samples in Manifest.Lost by MinTime, MaxTime and
// Reason.
func compareLost(a, b LostRange) int {
	return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), cmp.Compare(a.MaxTime, b.MaxTime), cmp.Compare(a.Reason, b.Reason))
}

const (
	// allSourcesEvery is the number of manifest versions between two versions that are stored in
	// full. The versions in between may omit Block.Sources of older blocks, because these ULID
	// lists make up most of a large manifest.
	allSourcesEvery = 64
	// minSourcesToOmit is the total number of ULIDs in Block.Sources from which a manifest version
	// refers to an earlier version instead of repeating them. For fewer ULIDs, the saving does not
	// justify a second read when the manifest is loaded. A tenant with three replicas reaches this
	// number within a month.
	minSourcesToOmit = 1000
)

// nextSourcesIn decides whether the next version of manifest m can save space by omitting the
// compaction sources of its blocks. If so, it returns the number of an earlier version that lists them.
// Otherwise it returns 0.
func (m *Manifest) nextSourcesIn() uint64 {
	if (m.Version+1)%allSourcesEvery == 0 {
		return 0
	}
	if m.Version%allSourcesEvery != 0 {
		return m.SourcesIn
	}

	sources := 0
	for i := range m.Blocks {
		sources += len(m.Blocks[i].Sources)
	}
	if sources < minSourcesToOmit {
		return 0
	}
	return m.Version
}

// withoutSources returns m in a smaller form for writing to the bucket, without modifying m. A
// manifest lists a tenant's blocks and, for each block, the source blocks that it was compacted
// from. The result omits the sources that an earlier stored version of the manifest already
// contains. m.SourcesIn is the number of that version.
func (m *Manifest) withoutSources() *Manifest {
	if m.SourcesIn == 0 {
		return m
	}
	w := *m
	w.Blocks = make([]Block, len(m.Blocks))
	for i, b := range m.Blocks {
		if b.AddedVersion <= m.SourcesIn {
			b.Sources = nil
		}
		w.Blocks[i] = b
	}
	return &w
}

// LacksSources reports whether any block in m has an empty Sources field. That field normally lists
// the original, uncompacted blocks that the block's data came from. It can be empty in a manifest
// that Owner.NewestReadable has recovered after corruption.
func (m *Manifest) LacksSources() bool {
	return slices.ContainsFunc(m.Blocks, func(b Block) bool { return b.SourceCount() == 0 })
}

// AddSources fills in Block.Sources (the compaction history) for the blocks in m, a tenant's
// decoded list of blocks. Each change to that list is stored as a numbered version. To save space,
// a version may omit Block.Sources and refer to an earlier version for it.
//
// AddSources loads the earlier version by calling the "read" callback at most once. The callback
// may return any version from the requested one up to m's, if its Sources fields are complete.
func (m *Manifest) AddSources(read func(version uint64) (*Manifest, error)) error {
	var positions map[ulid.ULID]int
	var base *Manifest
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if m.SourcesIn == 0 || b.AddedVersion > m.SourcesIn || b.Archived.Count > 0 {
			continue
		}
		if base == nil {
			var err error
			if base, err = read(m.SourcesIn); err != nil {
				return fmt.Errorf("failed to read compaction history from an earlier version of the tenant's "+
					"manifest (block list): %w", err)
			}
			positions = base.positions()
		}
		at, listed := positions[b.ULID]
		if !listed {
			return errkind.New(errkind.Corrupt,
				"version %d of the tenant's manifest (block list) is missing the list of source blocks for block %s",
				base.Version, b.ULID)
		}
		b.Sources = base.Blocks[at].Sources
	}
	return nil
}
