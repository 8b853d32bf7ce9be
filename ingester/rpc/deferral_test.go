package rpc

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestClientReceivesDeferrals(t *testing.T) {
	server := servePushes(t, pusherFunc(func(_ *ingesterapi.Batch, r *ingesterapi.PushResult) error {
		r.Floats, r.Refs = 1, []uint64{0, 1}
		r.Rejected = []ingesterapi.Rejection{{Reason: ingesterapi.ReasonDeferred, Floats: 1, Samples: []int32{0}}}
		return nil
	}), 0, "127.0.0.1:0")
	p, b := pushClient(t).Peer(server.address, ""), labeledBatch("m", 2, testStartMillis())
	r, err := sendBatch(t.Context(), p, "a", b).wait(t)
	require.NoError(t, err)
	require.Equal(t, ingesterapi.ReasonDeferred, r.Rejected[0].Reason)
}
