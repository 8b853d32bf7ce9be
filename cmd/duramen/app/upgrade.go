package app

import (
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const componentFormat = "format level"

// buildFormatUpgrade builds the startup step that raises the format level of the data directory. It precedes
// all components that write new formats. A cluster member first waits until the members of other protocol
// versions have stopped, so an attempt to upgrade zone by zone changes nothing and can be rolled back.
//
// Package membership raises the level of the bucket.
func (c *clusterMember) buildFormatUpgrade() (*service.Service, error) {
	const pollInterval = 20 * time.Millisecond
	return service.NewService(componentFormat, service.Phases{Starting: func(ctx context.Context) error {
		for c.ring != nil && c.dataDir.FormatLevel() < c.build.FormatLevel {
			blocker := c.ring.CheckProtocols()
			if blocker == nil {
				break
			}
			if err := service.Wait(ctx, pollInterval); err != nil {
				return fmt.Errorf("%w: %w", blocker, err)
			}
		}
		return c.dataDir.RaiseFormatLevel(c.build.FormatLevel)
	}}), nil
}
