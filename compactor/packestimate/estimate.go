// Package packestimate estimates the size that a tenant's plain blocks would have after packing. [Run]
// packs a bounded sample of series in memory and extrapolates the result. It does not change the bucket.
// [Limiter] limits how often the tenants of a server can start an estimate.
//
// Blocks, and series within a block, are sampled with a probability that is proportional to their size.
// The mean of their size ratios is then an unbiased estimate of the ratio of the total.
package packestimate

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maxBlocks is the number of blocks in a sample. Series differ much more than days do.
	maxBlocks = 4
	// maxDirectoryBytes excludes blocks whose series index has a larger table of contents.
	maxDirectoryBytes = 32 << 20
)

// budget limits the cost of an estimate. A part of the sample that does not fit is left out.
type budget struct {
	// positions is the number of places in the chunk files at which series are sampled.
	positions int
	// pageBytes and decodedPageBytes limit the pages of the series index before and after decoding.
	pageBytes, decodedPageBytes int64
	// chunkBytes and chunkRequests limit the reads of chunk files.
	chunkBytes    int64
	chunkRequests int
	// samples limits the CPU time. Packing stops after the group of series that exceeds it.
	samples int64
}

// budgetPerBlock divides the budget of an estimate among n blocks. The whole budget takes about 3 seconds
// of CPU time.
func budgetPerBlock(n int) budget {
	return budget{
		positions: 512 / n, pageBytes: 32 << 20 / int64(n), decodedPageBytes: 512 << 20 / int64(n),
		chunkBytes: 32 << 20 / int64(n), chunkRequests: 1024 / n, samples: 20_000_000 / int64(n),
	}
}

// Result is the estimate for one tenant. Sizes are those of manifest.Block.SizeBytes, so they include
// neither series indexes nor rollups.
type Result struct {
	Tenant  string `json:"tenant"`
	Version uint64 `json:"version"` // manifest version
	// PlainBlocks and PlainBytes are the number and size of the blocks that are not packed.
	PlainBlocks int   `json:"plain_blocks"`
	PlainBytes  int64 `json:"plain_bytes"`
	// Estimate is nil if there is nothing to estimate. Reason then explains why.
	Estimate *Estimate `json:"estimate,omitempty"`
	Reason   string    `json:"reason,omitempty"`
}

// Estimate holds the expected size of the plain blocks after packing, and describes the sample.
type Estimate struct {
	PackedBytes int64 `json:"packed_bytes"`
	// SavedBytes is negative if packing makes the blocks larger.
	SavedBytes    int64       `json:"saved_bytes"`
	SampledBlocks []ulid.ULID `json:"sampled_blocks"`
	SampledSeries int         `json:"sampled_series"`
	ReadBytes     int64       `json:"read_bytes"`
}

// Run estimates the size of the plain blocks of m after packing. Equal blocks give equal results. Run
// charges its memory to the tenant's account in accounts, which may be nil.
//
// The error is of kind errkind.Corrupt if sampled data is corrupt, and errkind.Unavailable if the bucket
// fails. Run also returns the errors of memaccount.Charge.ResizeOrReject.
func Run(
	ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, accounts *memaccount.Accounts,
) (*Result, error) {
	return run(ctx, bkt, m, accounts, budgetPerBlock)
}

func run(
	ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, accounts *memaccount.Accounts,
	perBlock func(blocks int) budget,
) (*Result, error) {
	result, candidates := survey(m)
	if len(candidates) == 0 {
		return result, nil
	}

	sizes := make([]int64, len(candidates))
	for i, b := range candidates {
		sizes[i] = b.SizeBytes
	}
	random := rand.New(rand.NewPCG(1, 1)) //nolint:gosec // The sample must be repeatable.
	picks := pickBySize(sizes, maxBlocks, random)

	charge := accounts.NewCharge(m.Tenant, memaccount.Requests)
	defer charge.Release()
	estimate, ratio := &Estimate{}, 0.0
	for _, p := range picks {
		b := candidates[p.index]
		s := &sampler{
			bkt: bkt, tenant: m.Tenant, block: b, left: perBlock(len(picks)), random: random, charge: &charge,
		}
		size, err := s.packedSize(ctx)
		if err != nil {
			return nil, fmt.Errorf("sample block %s: %w", b.ULID, errkind.Transient(err))
		}
		ratio += size / float64(b.SizeBytes) * float64(len(p.offsets)) / maxBlocks
		estimate.SampledBlocks = append(estimate.SampledBlocks, b.ULID)
		estimate.SampledSeries += s.series
		estimate.ReadBytes += s.readBytes.Load()
	}

	estimate.PackedBytes = int64(math.Round(ratio * float64(result.PlainBytes)))
	estimate.SavedBytes = result.PlainBytes - estimate.PackedBytes
	result.Estimate = estimate
	return result, nil
}

// survey returns a result without an estimate, and the blocks that can be sampled.
func survey(m *manifest.Manifest) (r *Result, candidates []*manifest.Block) {
	r = &Result{Tenant: m.Tenant, Version: m.Version}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if b.Packed {
			continue
		}
		r.PlainBlocks++
		r.PlainBytes += b.SizeBytes
		hasUsableIndex := b.SeriesIndexBytes > 0 && b.DirectoryBytes <= maxDirectoryBytes
		if hasUsableIndex && b.Chunks > 0 && b.SizeBytes > 0 {
			candidates = append(candidates, b)
		}
	}

	switch {
	case m.Deleting():
		r.Reason = "the tenant is being deleted"
	case len(m.Blocks) == 0:
		r.Reason = "the tenant has no blocks in the bucket"
	case r.PlainBlocks == 0:
		r.Reason = "all blocks are already packed"
	case len(candidates) == 0:
		r.Reason = "no plain block has both samples and a usable series index (duramen.idx)"
	default:
		return r, candidates
	}
	return r, nil
}

// pick is a sampled item, with the sampled positions within it.
type pick struct {
	index   int
	offsets []int64
}

// pickBySize concatenates items of the given sizes, divides them into n equal parts, and selects a random
// position in each part. It returns the items that contain a position, in order.
func pickBySize(sizes []int64, n int, random *rand.Rand) (picks []pick) {
	var total int64
	for _, size := range sizes {
		total += size
	}
	if total == 0 {
		return nil
	}

	index, start := 0, int64(0)
	for part := range n {
		position := min(total-1, int64((float64(part)+random.Float64())*float64(total)/float64(n)))
		for position >= start+sizes[index] {
			start += sizes[index]
			index++
		}
		if len(picks) == 0 || picks[len(picks)-1].index != index {
			picks = append(picks, pick{index: index})
		}
		last := &picks[len(picks)-1]
		last.offsets = append(last.offsets, position-start)
	}
	return picks
}
