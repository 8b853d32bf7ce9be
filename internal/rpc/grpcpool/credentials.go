package grpcpool

import (
	"context"
	"fmt"
	"log/slog"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// reloadingCredentials are gRPC TLS credentials that use the current certificate files for every
// handshake.
type reloadingCredentials struct {
	files *tlsfiles.Files
	name  string // overrides the server name if not empty
}

var _ credentials.TransportCredentials = (*reloadingCredentials)(nil)

func (r *reloadingCredentials) current() credentials.TransportCredentials {
	config := r.files.Current()
	if r.name != "" {
		config = config.Clone()
		config.ServerName = r.name
	}
	return credentials.NewTLS(config)
}

func (r *reloadingCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (
	net.Conn, credentials.AuthInfo, error,
) {
	return r.current().ClientHandshake(ctx, authority, conn)
}

func (r *reloadingCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return r.current().ServerHandshake(conn)
}

func (r *reloadingCredentials) Info() credentials.ProtocolInfo { return r.current().Info() }

func (r *reloadingCredentials) Clone() credentials.TransportCredentials {
	return &reloadingCredentials{files: r.files, name: r.name}
}

func (r *reloadingCredentials) OverrideServerName(name string) error {
	r.name = name
	return nil
}

// clientCredentials returns the transport credentials for outgoing connections. Certificate files
// take precedence over cluster keys. Without either, connections use plaintext.
func clientCredentials(c Config, clusterKeys [][]byte, log *slog.Logger) (credentials.TransportCredentials, error) {
	switch {
	case c.TLS.Enabled:
		f, err := tlsfiles.OpenClient(c.TLS, log)
		if err != nil {
			return nil, fmt.Errorf("grpc_client.tls: %w", err)
		}
		return &reloadingCredentials{files: f}, nil
	case len(clusterKeys) > 0:
		return clusterKeyCredentials(clusterKeys)
	default:
		return insecure.NewCredentials(), nil
	}
}

// ServerCredentials returns the transport credentials for a gRPC server. They use the certificate
// files if c enables TLS, otherwise the cluster keys, and plaintext if there are no keys. Changed
// certificate files take effect at the next handshake. It returns an error if the files cannot be
// loaded.
func ServerCredentials(
	c tlsfiles.ServerConfig, clusterKeys [][]byte, log *slog.Logger,
) (credentials.TransportCredentials, error) {
	switch {
	case c.Enabled():
		f, err := tlsfiles.OpenServer(c, log)
		if err != nil {
			return nil, fmt.Errorf("server.grpc_tls: %w", err)
		}
		return &reloadingCredentials{files: f}, nil
	case len(clusterKeys) > 0:
		return clusterKeyCredentials(clusterKeys)
	default:
		return insecure.NewCredentials(), nil
	}
}
