package repair

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

const reportVersion = 1

// These constants limit the size of a block repair report. Beyond the limits, faults and series are
// counted but not listed, and time ranges are merged into fewer ranges.
const (
	maxFaults = 50 // per file
	maxNamed  = 1000
	maxRanges = 16
)

// ReportKey returns the object key of the repair report for a block:
// <tenant>/duramen/quarantine/<ulid>.json.
func ReportKey(tenant string, id ulid.ULID) string {
	return fmt.Sprintf("%s/duramen/quarantine/%s.json", tenant, id)
}

// maxReportBytes limits how much of a report is read. A report lists the sources of its block.
const maxReportBytes = 64 << 20

// ReadReport returns the repair report of a block. The error wraps bucket.ErrNotFound if there is no report,
// and has the kind errkind.Corrupt if the report is malformed.
func ReadReport(ctx context.Context, bkt bucket.Bucket, tenant string, id ulid.ULID) (*Report, error) {
	data, err := bucket.ReadConfirmed(ctx, bkt, ReportKey(tenant, id), maxReportBytes)
	if err != nil {
		return nil, fmt.Errorf("read repair report of block %s: %w", id, errkind.Transient(err))
	}
	var r Report
	if err := json.Unmarshal(data, &r); err != nil {
		return nil, errkind.New(errkind.Corrupt, "decode repair report of block %s: %w", id, err)
	}
	return &r, nil
}

// Report describes the faults of a corrupt block and which of its samples were recovered or lost.
// All times are in milliseconds since the Unix epoch.
type Report struct {
	Version int    `json:"version"`
	Tenant  string `json:"tenant"`
	// Block is the manifest entry of the corrupt block.
	Block manifest.Block `json:"block"`
	// NewBlock is the ULID of the replacement block. It is empty if no replacement was written.
	NewBlock string `json:"new_block,omitempty"`
	// WrittenAt is the time of the repair, and Writer identifies the process that performed it.
	WrittenAt int64  `json:"written_at"`
	Writer    string `json:"writer"`
	// KeepUntil is the end of the quarantine. It is 0 in the reports of release 0.1.0, which did not keep the
	// series deletions that Restore needs.
	KeepUntil int64 `json:"keep_until,omitempty"`
	// Undone is true if Restore has recovered the lost samples.
	Undone bool `json:"undone,omitempty"`
	// Cause is a human-readable description of how the corruption was detected.
	Cause string `json:"cause,omitempty"`
	// Files lists the objects that have faults.
	Files []FileFaults `json:"files"`

	// Recovered counts the data in the new block.
	Recovered Count `json:"recovered"`
	// Restored is the number of samples that were unreadable in the corrupt block and came from the
	// parent blocks in RestoredFrom. In a dry run, RestoredFrom lists the parents that would be
	// read, and the counts do not include their samples.
	Restored     uint64   `json:"restored_samples,omitempty"`
	RestoredFrom []string `json:"restored_from,omitempty"`
	// Lost counts the data that could not be recovered. Lost.Samples is known only if SamplesExact
	// is true.
	Lost         Count `json:"lost"`
	SamplesExact bool  `json:"samples_exact"`
	// Lossless is true if no data was lost.
	Lossless bool `json:"lossless"`
	// LossUnknown is true in a dry run that found parent blocks. Lost, Ranges and LostSeries then describe
	// the unreadable data, all of which the parents may restore.
	LossUnknown bool `json:"loss_unknown,omitempty"`
	// Ranges are time ranges that cover all lost samples.
	Ranges []Range `json:"lost_ranges,omitempty"`
	// LostSeries lists up to 1,000 series with lost chunks. Unnamed is the number of further such
	// series.
	LostSeries []LostSeries `json:"lost_series,omitempty"`
	Unnamed    int          `json:"lost_series_unnamed,omitempty"`
}

// Count holds a number of series, chunks and samples.
type Count struct {
	// Series is the number of series with at least one chunk. In Report.Lost, it is the number of
	// series that were lost entirely.
	Series  uint64 `json:"series"`
	Chunks  uint64 `json:"chunks"`
	Samples uint64 `json:"samples"`
}

func (c *Count) add(other Count) {
	c.Series += other.Series
	c.Chunks += other.Chunks
	c.Samples += other.Samples
}

// FileFaults lists the first faults found in one object of a block.
type FileFaults struct {
	File   string             `json:"file"`
	Faults []blockcheck.Fault `json:"faults"`
	// More is the number of further faults that are not listed.
	More int `json:"more,omitempty"`
}

// Range is the half-open time range [MinTime, MaxTime), in milliseconds since the Unix epoch.
type Range struct {
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
}

// LostSeries describes the lost chunks of one series.
type LostSeries struct {
	Series string `json:"series"`
	// Chunks is the number of lost chunks. Their samples lie within [MinTime, MaxTime).
	Chunks  uint64 `json:"chunks"`
	MinTime int64  `json:"min_time"`
	MaxTime int64  `json:"max_time"`
	// Whole is true if all chunks of the series in this block are lost.
	Whole bool `json:"whole,omitempty"`
}

// Marshal encodes the report as indented JSON. The encoding is deterministic.
func (r *Report) Marshal() ([]byte, error) {
	data, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("encode repair report of block %s: %w", r.Block.ULID, err)
	}
	return append(data, '\n'), nil
}

// LostRanges returns the time ranges in which the repair could not recover all samples. They are meant
// to be stored in the tenant's manifest, so that queries that overlap them return a warning.
func (r *Report) LostRanges() (lost []manifest.LostRange) {
	for _, x := range r.Ranges {
		lost = append(lost, manifest.LostRange{
			MinTime: x.MinTime, MaxTime: x.MaxTime,
			Reason: reasonPrefix + r.Block.ULID.String() + unreviewedSuffix,
		})
	}
	return lost
}

func (r *Report) clearLoss() {
	r.Lost, r.Ranges, r.LostSeries, r.Unnamed = Count{}, nil, nil, 0
	r.SamplesExact, r.Lossless = true, true
}

func (r *Report) addFault(f blockcheck.Fault) {
	i := slices.IndexFunc(r.Files, func(x FileFaults) bool { return x.File == f.File })
	if i < 0 {
		i, r.Files = len(r.Files), append(r.Files, FileFaults{File: f.File})
	}
	if file := &r.Files[i]; len(file.Faults) < maxFaults {
		file.Faults = append(file.Faults, f)
	} else {
		file.More++
	}
}

func (r *Report) hasFaults(file string) bool {
	return slices.ContainsFunc(r.Files, func(x FileFaults) bool { return x.File == file })
}

func (r *Report) restoredFrom(parents []manifest.Block) {
	for i := range parents {
		r.RestoredFrom = append(r.RestoredFrom, parents[i].ULID.String())
	}
}

// losses accumulates the number and the time ranges of the chunks that could not be recovered from
// a corrupt block.
type losses struct {
	chunks uint64
	ranges []Range
}

// maxShown is the maximum number of bytes of a label set that a report includes.
const maxShown = 500

func (l *losses) add(r *Report, lset labels.Labels, lost []Range, whole bool) {
	l.chunks += uint64(len(lost))
	if l.ranges = append(l.ranges, lost...); len(l.ranges) > 100*maxRanges {
		l.ranges = mergeRanges(l.ranges, 10*maxRanges)
	}

	if len(r.LostSeries) == maxNamed {
		r.Unnamed++
		return
	}

	name := lset.String()
	if len(name) > maxShown {
		name = name[:maxShown] + "…"
	}
	all := mergeRanges(slices.Clone(lost), 1)[0]
	r.LostSeries = append(r.LostSeries, LostSeries{
		Series: name, Chunks: uint64(len(lost)), MinTime: all.MinTime, MaxTime: all.MaxTime, Whole: whole,
	})
}

// conclude completes the repair report r with the amounts of recovered and lost data and the time
// ranges of the loss. It computes the loss by comparing the counts in the block's manifest entry
// with the counts of the data that was readable.
func (l *losses) conclude(r *Report, block *manifest.Block, read Count) {
	r.Recovered = read
	r.Lost = Count{Series: block.Series - min(block.Series, read.Series), Chunks: l.chunks}
	known := read.Chunks + l.chunks
	if known < block.Chunks || block.Chunks == 0 { // Some chunks are in no readable index, so their times are unknown.
		r.Lost.Chunks += block.Chunks - min(block.Chunks, known)
		l.ranges = append(l.ranges, Range{block.MinTime, block.MaxTime})
	}

	counted := block.Samples > 0 || block.IsEmptyShard()
	if r.SamplesExact = counted && read.Samples <= block.Samples && known <= block.Chunks; r.SamplesExact {
		r.Lost.Samples = block.Samples - read.Samples
	}
	r.Lossless = r.Lost == Count{} && (r.SamplesExact || block.Samples == 0 && len(r.Files) == 0)
	if r.Lossless {
		return
	}

	// An index with chunks outside the block may belong to another block, so the times of the lost
	// samples are unknown. Old Prometheus releases wrote samples at exactly MaxTime.
	implausible := func(x Range) bool {
		return x.MinTime < block.MinTime || x.MinTime >= min(x.MaxTime, block.MaxTime) || x.MaxTime-1 > block.MaxTime
	}
	if len(l.ranges) == 0 || slices.ContainsFunc(l.ranges, implausible) {
		r.Ranges = []Range{{block.MinTime, max(block.MaxTime, block.MinTime+1)}}
		return
	}
	for _, x := range mergeRanges(l.ranges, maxRanges) {
		r.Ranges = append(r.Ranges, Range{x.MinTime, min(x.MaxTime, block.MaxTime)})
	}
}

// mergeRanges returns at most limit sorted ranges that cover all given ranges. To meet the limit,
// it joins the ranges with the smallest gap between them. It sorts its argument in place.
func mergeRanges(ranges []Range, limit int) []Range {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.MinTime, b.MinTime) })
	var out []Range
	for _, r := range ranges {
		if n := len(out); n > 0 && r.MinTime <= out[n-1].MaxTime {
			out[n-1].MaxTime = max(out[n-1].MaxTime, r.MaxTime)
			continue
		}
		out = append(out, r)
	}

	for len(out) > limit {
		closest := 1
		for i := 2; i < len(out); i++ {
			if out[i].MinTime-out[i-1].MaxTime < out[closest].MinTime-out[closest-1].MaxTime {
				closest = i
			}
		}
		out[closest-1].MaxTime = out[closest].MaxTime
		out = slices.Delete(out, closest, closest+1)
	}
	return out
}
