package rpc

import (
	"context"
	"errors"
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// hookedReadable calls open in each read.
type hookedReadable struct {
	Readable
	open    func() ingesterapi.Coverage
	querier closeRecorder
}

func (h *hookedReadable) Tenants(context.Context, ingesterapi.TenantListVersion) (
	ingesterapi.TenantList, ingesterapi.Coverage, error,
) {
	return ingesterapi.TenantList{}, h.open(), nil
}

func (h *hookedReadable) Plan(context.Context, string, ingesterapi.PinnedManifest, int64, int64) (
	ingesterapi.Coverage, error,
) {
	return h.open(), nil
}

func (h *hookedReadable) ChunkQuerier(context.Context, string, ingesterapi.PinnedManifest, int64, int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	return &h.querier, h.open(), nil
}

type closeRecorder struct {
	storage.ChunkQuerier
	closed bool
}

func (c *closeRecorder) Close() error {
	c.closed = true
	return nil
}

func TestAdmittedChecksReadAfterOpeningTenant(t *testing.T) {
	for _, loss := range []error{nil, errors.New("the disk is unproven")} {
		self := &recordedMember{}
		inner := &hookedReadable{open: func() ingesterapi.Coverage {
			self.readErr = loss
			return ingesterapi.Coverage{Floor: 5}
		}}
		check := func(held ingesterapi.Coverage, err error) {
			t.Helper()
			require.ErrorIs(t, err, loss)
			if loss == nil {
				require.Equal(t, ingesterapi.Coverage{Floor: 5, RecordEpoch: 7, Generation: 3}, held)
			}
			self.readErr = nil
		}

		a := Admitted(inner, self)
		check(a.Plan(t.Context(), "t", everything, 0, 1))
		_, held, err := a.Tenants(t.Context(), ingesterapi.TenantListVersion{})
		check(held, err)
		_, held, err = a.ChunkQuerier(t.Context(), "t", everything, 0, 1)
		check(held, err)
		require.Equal(t, loss != nil, inner.querier.closed)
		require.Same(t, inner, Admitted(inner, nil))
	}
}
