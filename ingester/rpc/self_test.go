package rpc

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// member is a fake Self whose value is its identity.
type member string

func (m member) Identity() string        { return string(m) }
func (m member) CheckWritable() error    { return nil }
func (m member) Forgotten() []string     { return nil }
func (m member) Digest() uint64          { return 0 }
func (m member) LocalState() []byte      { return []byte("ring table of " + m) }
func (m member) MergeRemoteState([]byte) {}

// joining is a member that does not accept writes yet.
type joining struct{ member }

func (joining) CheckWritable() error {
	return errkind.New(errkind.Unavailable, "this ingester is JOINING")
}

// memberWithDigest is a member with a non-zero ring digest.
type memberWithDigest struct{ member }

func (memberWithDigest) Digest() uint64 { return 7 }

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

// TestMembersAreExchanged checks the ring table exchange and the ring digest in read responses.
func TestMembersAreExchanged(t *testing.T) {
	w := startWire(t, newIngester(t, false), func(s *ReadServer) { s.self = memberWithDigest{wireStorage} })
	theirs, err := ExchangeMembers(t.Context(), w.conns, w.address, []byte("local ring table"))
	require.NoError(t, err)
	require.Equal(t, "ring table of "+wireStorage, string(theirs))
	held, err := w.Plan(t.Context(), "t", ingesterapi.PinnedManifest{}, 0, 1)
	require.NoError(t, err)
	require.Equal(t, uint64(7), held.RingDigest)
}
