package app

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant/auth"
)

// A server that other hosts can reach must authenticate its clients. If the configuration has no means
// for that, a new installation generates tokens. An existing installation refuses to start instead,
// because its clients have no tokens, and Prometheus drops the samples that get status 401.
//
// The bucket holds the hashes of the generated tokens. All members of a cluster, and a node with a
// replaced disk, therefore accept the same tokens. Each process copies the hashes at its first start,
// so later starts do not depend on the bucket.
const (
	generatedFileName = "generated-credentials.yaml"
	generateTimeout   = time.Minute
)

var errExistingInstallation = errors.New("this installation has run without tokens before")

func (c *Config) generatedFile() string { return filepath.Join(c.DataDir, generatedFileName) }

func (c *Config) usesGeneratedTokens() bool { return c.Auth.CredentialsFile == c.generatedFile() }

// requireAuthentication returns an error unless only local or authenticated clients can use the HTTP port.
// It generates tokens if necessary, and then sets c.Auth.CredentialsFile.
func (c *Config) requireAuthentication(host Host, log *slog.Logger) error {
	if needsTokens, err := c.selectCredentials(); err != nil || !needsTokens {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), generateTimeout)
	defer cancel()
	switch err := c.obtainTokens(ctx, host, log); {
	case errors.Is(err, errExistingInstallation):
		return c.unauthenticatedError(err)
	case err != nil:
		return fmt.Errorf("generate tokens, because neither auth.credentials_file nor auth.external is set: %w", err)
	}
	c.Auth.CredentialsFile = c.generatedFile()
	return nil
}

// selectCredentials sets c.Auth.CredentialsFile if the tokens of an earlier start apply. needsTokens
// is true if the process must obtain tokens first. selectCredentials reads only local files.
func (c *Config) selectCredentials() (needsTokens bool, _ error) {
	// Generated tokens stay required on loopback, where an operator moves a server to put a TLS proxy before it.
	generated := fsutil.Exists(c.generatedFile())
	if c.Auth.Enabled() || c.Auth.External || !generated && httpserver.IsLoopback(c.Server.HTTPListenAddress) {
		return false, nil
	}
	if ok, err := httpserver.AuthenticatesClients(c.Server.WebConfigFile); ok || err != nil {
		return false, err
	}

	switch {
	case generated:
		c.Auth.CredentialsFile = c.generatedFile()
		return false, nil
	case datadir.WasUsed(c.DataDir):
		return false, c.unauthenticatedError(errExistingInstallation)
	case c.clustered() && c.lacksSharedBucket():
		return false, c.unauthenticatedError(errors.New("this member has no bucket to share generated tokens through"))
	default:
		return true, nil
	}
}

func (c *Config) unauthenticatedError(reason error) error {
	return fmt.Errorf("server.http_listen_address is %q, so any host could read and write all tenants, and %w; "+
		"give the clients tokens (duramenctl token create) and set auth.credentials_file, or set auth.external to "+
		"true (-auth.external) if a proxy or the network authenticates the clients, or listen on 127.0.0.1",
		c.Server.HTTPListenAddress, reason)
}

// obtainTokens copies the credentials file of the installation from the bucket to the data directory.
// In a new installation, it creates that file first.
func (c *Config) obtainTokens(ctx context.Context, host Host, log *slog.Logger) (err error) {
	if err := os.MkdirAll(c.DataDir, 0o755); err != nil {
		return err
	}
	var store *backend.Store
	if host.Bucket != nil {
		store = backend.Wrap(c.Bucket, host.Bucket, log, nil)
	} else if store, err = backend.New(c.Bucket, c.bucketDir(), nil, log, nil); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	// A new member stores the hashes before the identity. The reverse order of the reads therefore
	// never mistakes a cluster that is starting for an existing installation.
	_, identityErr := store.Stat(ctx, identity.Key)
	if identityErr != nil && !errors.Is(identityErr, bucket.ErrNotFound) {
		return identityErr
	}
	file, err := readGenerated(ctx, store)
	if errors.Is(err, bucket.ErrNotFound) {
		if identityErr == nil {
			return errExistingInstallation
		}
		file, err = c.generateTokens(ctx, store, log)
	}
	if err != nil {
		return err
	}
	return fsutil.WriteFile(c.generatedFile(), file)
}

// generateTokens stores new tokens in the data directory, and their hashes in the bucket. It returns the
// credentials file in the bucket, which may be that of another member.
func (c *Config) generateTokens(ctx context.Context, b bucket.Bucket, log *slog.Logger) (_ []byte, err error) {
	// The tokens are saved first, because a crash must not leave hashes whose tokens are unknown.
	tokens := auth.Generate()
	for i, t := range tokens {
		if tokens[i].Token, err = keepToken(filepath.Join(c.DataDir, t.FileName()), t.Token); err != nil {
			return nil, err
		}
	}
	own := auth.CredentialsFile(tokens, c.defaultTenant())
	putErr := b.PutIfAbsent(ctx, layout.GeneratedTokensKey, own)

	// After any error, the object may exist.
	stored, err := readGenerated(ctx, b)
	if err != nil {
		return nil, cmp.Or(putErr, err)
	}
	if bytes.Equal(stored, own) {
		log.Info("tokens generated", "directory", c.DataDir)
		return stored, nil
	}
	for _, t := range tokens {
		err = errors.Join(err, fsutil.Remove(filepath.Join(c.DataDir, t.FileName())))
	}
	return stored, err
}

func readGenerated(ctx context.Context, b bucket.Bucket) ([]byte, error) {
	body, err := b.Get(ctx, layout.GeneratedTokensKey)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(body)
}
