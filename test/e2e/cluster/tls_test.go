package cluster

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// TestMutualTLSAndGossipEncryption runs three nodes that require client certificates for HTTP and
// gRPC, and that encrypt gossip. Writes and queries must work as usual. A fourth node without the
// gossip key must not be able to join.
func TestMutualTLSAndGossipEncryption(t *testing.T) {
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "member")
	web := filepath.Join(t.TempDir(), "web.yml")
	require.NoError(t, os.WriteFile(web, fmt.Appendf(nil,
		"tls_server_config: {cert_file: %s, key_file: %s, client_ca_file: %s, client_auth_type: "+
			"RequireAndVerifyClientCert}\n", cert, key, authority.File), 0o600))
	args := []string{
		"-server.web-config-file=" + web, "-server.grpc-tls.cert-file=" + cert, "-server.grpc-tls.key-file=" + key,
		"-server.grpc-tls.client-ca-file=" + authority.File, "-grpc-client.tls.enabled",
		"-grpc-client.tls.cert-file=" + cert,
		"-grpc-client.tls.key-file=" + key, "-grpc-client.tls.ca-file=" + authority.File,
		"-memberlist.encryption-keys=" + base64.StdEncoding.EncodeToString([]byte("0123456789abcdef")),
	}
	c, err := New(Config{Binary: duramenBinary, Dir: t.TempDir(), Args: args, Members: []Member{
		{Name: "a-0", Target: "all", Zone: "a"},
		{Name: "b-0", Target: "all", Zone: "b"},
		{Name: "c-0", Target: "all", Zone: "c"},
		{Name: "x-0", Target: "querier", Zone: "x", Args: []string{"-memberlist.encryption-keys="}},
	}})
	require.NoError(t, err)
	defer c.Close()
	secure := &http.Transport{TLSClientConfig: authority.ClientConfig(t)}
	defer secure.CloseIdleConnections()
	for _, n := range c.Nodes {
		n.spec.URL = "https://" + n.http
		n.spec.Client = &http.Client{Transport: secure, Timeout: 10 * time.Second}
	}
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes[:3]...))
	require.NoError(t, c.Launch(c.Nodes[3]))

	clientFor := func(n *Node) *client.Client {
		cl := client.Duramen(n.spec.URL, "team")
		cl.HTTP = n.spec.Client
		return cl
	}
	request := prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: "secret"}},
		Samples: []prompb.Sample{{Value: 42, Timestamp: client.Now()}},
	}}}
	raw, err := request.Marshal()
	require.NoError(t, err)
	at := request.Timeseries[0].Samples[0].Timestamp
	members := c.Nodes[:3]
	for _, n := range members {
		poll.Until(t, func() bool { // Writes succeed once the node has discovered the other members.
			a, err := clientFor(n).Push(ctx, client.V1, raw)
			return err == nil && a.OK()
		}, startTimeout, 20*time.Millisecond)
	}
	for _, n := range members {
		got, err := clientFor(n).Samples(ctx, "secret", at, 60_000)
		require.NoError(t, err)
		require.Len(t, got, 1)
		require.Equal(t, []client.Point{{T: at, V: 42}}, got[0].Values)
		plain := client.Duramen("https://"+n.http, "team")
		_, noCertificate := plain.Push(ctx, client.V1, raw)
		require.Error(t, noCertificate)
		plain.CloseIdle()
	}
	poll.Until(t, func() bool {
		dropped, err := clientFor(members[0]).Metric(ctx, "duramen_ring_dropped_messages_total",
			`reason="encryption_key"`)
		return err == nil && dropped > 0
	}, startTimeout, 20*time.Millisecond)
	seen, err := clientFor(members[0]).Metric(ctx, "duramen_ring_gossip_members")
	require.NoError(t, err)
	require.Equal(t, 3.0, seen, "the node without the gossip key must not be a member")
	require.Empty(t, c.FaultsInLogs())
}
