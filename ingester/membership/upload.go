package membership

import (
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/gossip"
)

// An upload waits until no new fence has arrived for quietPeriod, up to maxQuietPeriods times. One upload
// then serves all ingesters that have restarted together.
const (
	quietPeriod     = time.Second
	maxQuietPeriods = 60
)

// uploadForChanges uploads all samples whenever a change of the record waits for that.
func (m *Membership) uploadForChanges(ctx context.Context) {
	observe := func(err error) {
		if err != nil {
			err = fmt.Errorf("a change of the ring waits for the uploads of this ingester: %w", err)
		}
		m.node.SetProblem(gossip.ProblemUpload, err)
	}
	for {
		changed := m.node.Changed()
		var err error
		if m.needsUpload(m.disk.state.Load()) {
			err = m.upload(ctx, observe)
		}
		observe(err)
		if service.WaitOrWake(ctx, tickInterval, changed) != nil {
			return
		}
	}
}

func (m *Membership) needsUpload(s *diskstate.State) bool {
	return s.Readable() && s.Record.NeedsUpload(*s.Self, *m.uploaded.Load(), m.node.Ring().Running)
}

// upload uploads the samples that precede the stored record, and reports that.
func (m *Membership) upload(ctx context.Context, observe func(error)) error {
	for range maxQuietPeriods {
		s := m.disk.state.Load()
		if !s.Writable() || service.Wait(ctx, quietPeriod) != nil || m.disk.Record().Fence == s.Record.Fence {
			break
		}
	}
	if _, err := m.records.refresh(ctx); err != nil {
		return err
	}
	// The record must not rely on blocks that queries cannot find.
	if err := m.records.shared.check(ctx); err != nil {
		return err
	}
	before := m.disk.state.Load()
	if !m.needsUpload(before) {
		return nil
	}

	m.log.Info("uploading all samples for a change of the ring", "epoch", before.Record.Epoch)
	floor, err := m.opts.Ingester.UploadAccepted(ctx, before.Self.Retired == 0, observe)
	if err != nil {
		return err
	}
	if after := m.disk.state.Load(); !after.Readable() || after.Generation != before.Generation {
		return nil // The upload has revealed a loss, which the record must show first.
	}

	report := m.uploaded.Load().AfterUpload(before.Record.Epoch, before.Self.Unproven, floor, m.opts.Now().UnixMilli())
	m.uploaded.Store(&report)
	m.announce()
	return nil
}
