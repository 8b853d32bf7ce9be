package simnet

import (
	"io"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

func TestPartitionDelaysStreamsAndDropsPackets(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		n := New()
		a := n.Attach("10.0.0.1")
		from, to := a.Gossip("7"), n.Attach("10.0.0.2").Gossip("7")
		client, err := from.DialTimeout("10.0.0.2:7", time.Second)
		require.NoError(t, err)
		server := <-to.StreamCh()

		n.Move("10.0.0.2", 1, "7")
		_, err = from.WriteTo([]byte("lost"), "10.0.0.2:7")
		require.NoError(t, err)
		_, err = io.WriteString(client, "late")
		require.NoError(t, err)
		require.NoError(t, server.SetDeadline(time.Now().Add(time.Minute)))
		_, err = server.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)

		n.Heal()
		a.Detach()
		require.NoError(t, server.SetDeadline(time.Time{}))
		got, err := io.ReadAll(server)
		require.NoError(t, err)
		require.Equal(t, "late", string(got))
		require.Empty(t, to.PacketCh())
		_, err = to.DialTimeout("10.0.0.1:7", time.Second)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
	})
}
