package plan

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant"
)

// The rules can change between the scan that marks a block and the start of the job.
func TestChangedRetentionRulesDoNotInheritGracePeriod(t *testing.T) {
	plannerFor := func(list tenant.RetentionList) *planner {
		rules, err := list.Parse(0)
		require.NoError(t, err)
		return &planner{
			now:    (100 * 24 * time.Hour).Milliseconds(),
			limits: Limits{RetentionRules: rules, RetentionGracePeriod: time.Hour},
		}
	}
	old := plannerFor(`[{match: '{job="a"}', keep: 10d}]`)
	b := &manifest.Block{MaxTime: 1}
	stage := NextStage(b, old.limits.RetentionRules, old.now)
	b.SeriesExpiry = manifest.SeriesExpiry{Stage: stage.ID, ExpiredFor: time.Hour.Milliseconds()}

	require.Equal(t, stage, old.dueStage(b))
	require.Nil(t, plannerFor(`[{match: '{job="b"}', keep: 10d}]`).dueStage(b))
}
