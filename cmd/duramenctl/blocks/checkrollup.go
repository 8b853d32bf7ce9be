package blocks

import (
	"context"
	"errors"
	"fmt"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// rollupReport is the result of checking one rollup. It is also the JSON output.
type rollupReport struct {
	Tenant string    `json:"tenant"`
	Rollup ulid.ULID `json:"rollup"`
	Bytes  int64     `json:"bytes"`
	Fault  string    `json:"fault,omitempty"`
}

// checkRollups checks the listed rollups and prints the results. It adds faults to c.problems.
func (c *checker) checkRollups(ctx context.Context, manifests []*manifest.Manifest) error {
	for _, m := range manifests {
		for i := range m.Rollups {
			if err := c.checkRollup(ctx, m.Tenant, &m.Rollups[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *checker) checkRollup(ctx context.Context, tenantID string, r *manifest.Rollup) error {
	report := rollupReport{Tenant: tenantID, Rollup: r.ULID, Bytes: r.Bytes()}
	verdict := "OK"
	if fault := c.readRollup(ctx, tenantID, r); fault != nil {
		if errkind.Of(fault) != errkind.Corrupt && !errors.Is(fault, bucket.ErrNotFound) {
			return fault
		}
		// The rollup may have been dropped during the check.
		if m, err := c.Manifests.Refresh(ctx, tenantID); err != nil || !m.HasRollup(r.ULID) {
			return err
		}
		report.Fault, verdict = fault.Error(), fault.Error()
		c.problems = append(c.problems, fmt.Errorf(
			"rollup %s is corrupt, but no samples are lost; to rebuild it, delete the objects under %s",
			r.ULID, block.RollupPrefix(tenantID, r.ULID)))
	}
	return c.Write(report, func(w cli.Text) {
		w.Linef("%s: rollup %s, %s: %s", tenantID, r.ULID, unitfmt.Bytes(report.Bytes), verdict)
	})
}

func (c *checker) readRollup(ctx context.Context, tenantID string, r *manifest.Rollup) error {
	src := blockcheck.RollupInBucket(c, tenantID, r.ULID)
	if !c.o.Shallow {
		return blockcheck.CheckRollup(ctx, src, r)
	}
	files, err := src.List(ctx)
	if err != nil {
		return err
	}
	return blockcheck.CheckRollupSizes(files, r)
}
