package ingester

import (
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/tenant"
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

// CheckDescriptors is the health check that warns if the open file limit cannot cover the growth of all tenants.
func (i *Ingester) CheckDescriptors() error {
	if guests := len(i.descriptors.guests(0)); guests > 0 {
		return health.AsWarning(fmt.Errorf("the open file limit leaves no room for the growth of %d tenants, whose "+
			"requests must then take turns; allow 40 open files (ulimit -n) and 60 memory maps (vm.max_map_count) per "+
			"tenant", guests))
	}
	return nil
}

// CheckMetadata is the health check that warns if metric metadata cannot be saved in the bucket. The
// cause is only logged, because it names a tenant.
func (i *Ingester) CheckMetadata() error {
	if !i.maintenance.metadataFailing.Load() {
		return nil
	}
	return health.AsWarning(errors.New("metric metadata cannot be saved in the bucket; the log has the cause"))
}

// CheckStreamFiles is the health check that warns if the streams of a tenant's series cannot be read or saved.
func (i *Ingester) CheckStreamFiles() error {
	for inst := range i.tenants.openInstances() {
		if inst.appender.streamFilesFailing.Load() {
			return health.AsWarning(errors.New("accessing the stream files failed, so streams can merge without a " +
				"warning after a restart; the log has the cause"))
		}
	}
	return nil
}

// CheckWriters is the health check that warns while series have several writers. It does not name the
// tenants, because every tenant can see the result.
func (i *Ingester) CheckWriters() error {
	tenants := 0
	for inst := range i.tenants.openInstances() {
		if inst.appender.writers.count() > 0 {
			tenants++
		}
	}
	if tenants == 0 {
		return nil
	}
	return health.AsWarning(fmt.Errorf("series have several writers, so their rates are wrong (affected tenants: %d); "+
		"see the log for examples", tenants))
}

// Problems reports the selected tenants that have series with several writers.
func (i *Ingester) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	for inst := range i.tenants.openInstances() {
		if w := inst.appender.writers; selected.Has(inst.tenant.id) && w.count() > 0 {
			problems = append(problems, tenant.Problem{
				Tenant: inst.tenant.id, Kind: tenant.SeriesConflicts, Reason: "several_writers",
				Value: float64(w.count()), Example: w.readLabels(w.example.Load(), &labels.ScratchBuilder{}).String(),
			})
		}
	}
	return problems
}
