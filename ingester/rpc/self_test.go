package rpc

import (
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// member is a fake Self whose value is its identity.
type member string

func (m member) Identity() string                  { return string(m) }
func (m member) CheckRead() (_, _ uint64, _ error) { return 0, 0, nil }
func (m member) CheckWrite(uint64) error           { return nil }
func (m member) Committed() error                  { return nil }
func (m member) LocalState() []byte                { return []byte("ring table of " + m) }
func (m member) MergeRemoteState([]byte)           {}

// joining is a member that does not accept writes yet.
type joining struct{ member }

func (joining) CheckWrite(uint64) error {
	return errkind.New(errkind.Unavailable, "this ingester is JOINING")
}

// recordedMember has epoch 7 and generation 3.
type recordedMember struct {
	member
	fence       atomic.Uint64
	commitFails atomic.Bool
	readErr     error
}

func (m *recordedMember) CheckRead() (_, _ uint64, _ error) { return 7, 3, m.readErr }

func (m *recordedMember) CheckWrite(epoch uint64) error {
	if epoch < m.fence.Load() {
		return errkind.New(errkind.Unavailable, "fenced")
	}
	return nil
}

func (m *recordedMember) Committed() error {
	if m.commitFails.Load() {
		return errkind.New(errkind.Unavailable, "marker failed")
	}
	return nil
}

// TestPushChecksTargetIdentity checks that a push fails if the address belongs to a different
// ingester, or if the ingester is not writable.
func TestPushChecksTargetIdentity(t *testing.T) {
	push := func(self Self, target string) error {
		server := serveAs(t, self, newIngester(t, false), 0, "127.0.0.1:0", nil)
		p := pushClient(t).Peer(server.address, target)
		_, err := sendBatch(t.Context(), p, "t", labeledBatch("m", 1, testStartMillis())).wait(t)
		return err
	}
	require.NoError(t, push(member("a"), "a"))
	for text, err := range map[string]error{
		"this is storage a, but the request is for storage b": push(member("a"), "b"),
		"JOINING": push(joining{"a"}, "a"),
	} {
		require.ErrorContains(t, err, text)
		require.Equal(t, errkind.Unavailable, errkind.Of(err), "the error must be retryable")
	}
}

// TestMembersAreExchanged checks the ring table exchange and the epoch in read responses.
func TestMembersAreExchanged(t *testing.T) {
	w := startWireAs(t, &recordedMember{member: wireStorage}, newIngester(t, false), nil)
	theirs, err := ExchangeMembers(t.Context(), w.conns, w.address, []byte("local ring table"))
	require.NoError(t, err)
	require.Equal(t, "ring table of "+wireStorage, string(theirs))
	held, err := w.Plan(t.Context(), "t", ingesterapi.PinnedManifest{}, 0, 1)
	require.NoError(t, err)
	require.Equal(t, []uint64{7, 3}, []uint64{held.RecordEpoch, held.Generation})
}

func TestWriteIsCheckedBeforeAndAfterCommit(t *testing.T) {
	for name, tc := range map[string]struct {
		fence, fenceInCommit uint64
		commitFails          bool
		pushes               int32
		err                  string
	}{
		"epoch of the fence":  {fence: 300, fenceInCommit: 300, pushes: 1},
		"earlier fence":       {fence: 301, fenceInCommit: 301, err: "fenced"},
		"fence during commit": {fenceInCommit: 301, pushes: 1, err: "fenced"},
		"Committed fails":     {commitFails: true, pushes: 1, err: "marker failed"},
	} {
		t.Run(name, func(t *testing.T) {
			self := &recordedMember{member: "a"}
			var pushes atomic.Int32
			pusher := pusherFunc(func(_ *ingesterapi.Batch, r *ingesterapi.PushResult) error {
				pushes.Add(1)
				self.fence.Store(tc.fenceInCommit)
				self.commitFails.Store(tc.commitFails) // An earlier call of Committed would succeed.
				r.Floats, r.Refs = 1, []uint64{1}
				return nil
			})
			local := NewLocal(pusher, self, slog.New(slog.DiscardHandler))
			defer local.Close()
			server := serveAs(t, self, pusher, 0, "127.0.0.1:0", nil)

			for _, s := range []sender{local, pushClient(t).Peer(server.address, "a")} {
				self.fence.Store(tc.fence)
				self.commitFails.Store(false)
				b := labeledBatch("m", 1, testStartMillis())
				b.RecordEpoch = 300
				_, err := sendBatch(t.Context(), s, "t", b).wait(t)
				require.Equal(t, tc.pushes, pushes.Swap(0), "%T", s)
				if tc.err == "" {
					require.NoError(t, err, "%T", s)
					continue
				}
				require.ErrorContains(t, err, tc.err, "%T", s)
				require.Equal(t, errkind.Unavailable, errkind.Of(err), "%T", s)
			}
		})
	}
}
