// Package clustertest ties the lifetime of a cluster of server processes to a test, as package processtest does
// for one process. When the test ends, each node is killed, and its log is checked for data races and panics.
// Package cluster provides the operations on a running cluster.
package clustertest

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// New creates a cluster without starting its nodes.
func New(t testing.TB, cfg cluster.Config) *cluster.Cluster {
	t.Helper()
	c, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			if n.Process != nil {
				processtest.Cleanup(t, n.Process)
			}
		}
	})
	return c
}

// Start creates a cluster, and waits until all nodes are ready.
func Start(t testing.TB, cfg cluster.Config) *cluster.Cluster {
	t.Helper()
	c := New(t, cfg)
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))
	return c
}
