package ingester

import (
	"errors"
	"fmt"

	"github.com/duramendb/duramen/internal/health"
)

// lowSpaceFraction is the safety margin for the low disk space warning, as a fraction of the
// volume's size. The ingester rejects writes when free space falls below -ingester.min-free-bytes,
// and warns when it falls below that value plus this margin.
const lowSpaceFraction = 0.05

// raise reports an incident of a tenant. See health.Events.Raise.
func (i *Ingester) raise(event health.Event, tenantID string, samples int, cause string) {
	i.events.Raise(i.log, i.now(), health.Incident{Event: event, Tenant: tenantID}, samples, cause)
}

// CheckSpace is the health check of the data volume. It fails while writes are rejected for lack of
// space, and warns shortly before.
func (i *Ingester) CheckSpace() error {
	if err := i.free.check(); err != nil {
		return err
	}
	free, size, err := i.free.space(i.opts.Dir)
	if err != nil {
		return err
	}
	if reserve := i.free.requiredFree(size); float64(free-reserve) < lowSpaceFraction*float64(size) {
		return health.AsWarning(fmt.Errorf(
			"volume of %s has %d of %d bytes free; writes are rejected below %d (-ingester.min-free-bytes)",
			i.opts.Dir, free, size, reserve))
	}
	return nil
}

// CheckWrites is the health check that fails if pushes keep failing or make no progress.
func (i *Ingester) CheckWrites() error { return i.writes.Check() }

// CheckBlocks is the health check of local blocks. It fails if a head compaction has failed or is
// stuck. It warns if reads block a head compaction, or if a corrupt WAL or block was quarantined.
// A failed block upload is also only a warning, because the usual cause is a bucket outage, which
// has its own health check.
func (i *Ingester) CheckBlocks() error {
	var uncompacted, stuck, blocked, unshipped, corrupt int
	for inst := range i.tenants.openInstances() {
		if inst.compactor.retryAt.Load() != 0 {
			uncompacted++
		}
		if inst.compactor.progress.stuck() {
			stuck++
		}
		if inst.compactor.progress.blocked() {
			blocked++
		}
		if !inst.blocks.NextShip().IsZero() {
			unshipped++
		}
		if inst.report.HasCorruption() {
			corrupt++
		}
	}

	describe := func(problem string, tenants int) error {
		if tenants == 0 {
			return nil
		}
		return fmt.Errorf("%s (tenants: %d); see the log for the affected tenants and the cause", problem, tenants)
	}
	err := errors.Join(
		describe("head compaction failed", uncompacted),
		describe("head compaction is stuck", stuck),
		describe("head compaction waits for open reads", blocked),
		describe("block upload failed", unshipped),
		describe("a corrupt WAL or block was quarantined", corrupt),
	)
	if uncompacted > 0 || stuck > 0 {
		return err
	}
	return health.AsWarning(err)
}
