package reader

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Each session wants the whole pool. Without a group, the second Select would wait for the first
// session until it times out.
func TestSessionsOfOneQueryDoNotWaitForEachOther(t *testing.T) {
	const poolBytes = 900_000
	g := newGrid(t, smallGrid, 3)
	r := g.newReader(t, func(o *readerOptions) { o.pool = memory.PoolConfig{Bytes: poolBytes, MaxWait: time.Second} })
	ctx := new(SessionGroup).Context(t.Context())

	var reads []func()
	for range 4 {
		s := r.local.Session(tenantID, g.blocks, 0, 1<<60)
		defer func() { require.NoError(t, s.Close()) }()
		sets, err := s.Select(ctx, nil, everything)
		require.NoError(t, err)
		series := expand(t, sets)
		reads = append(reads, func() { require.Equal(t, 3*900, drain(t, series)) })
	}
	for _, read := range reads {
		read()
	}
}
