// Package tlsfiles builds TLS configurations from certificate and key files. ClientConfig and
// ServerConfig hold the operator's settings. OpenClient and OpenServer return a Files value, which
// rereads the files for each handshake, so that certificates can be rotated without a restart.
package tlsfiles

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
)

// ClientConfig holds the TLS settings for outgoing connections.
type ClientConfig struct {
	Enabled bool `yaml:"enabled"`
	// CertFile and KeyFile are the client certificate and its key, for servers that require mutual
	// TLS.
	CertFile string `yaml:"cert_file"`
	KeyFile  string `yaml:"key_file"`
	// CAFile contains the trusted CA certificates. If it is empty, the system's CA certificates are
	// used.
	CAFile string `yaml:"ca_file"`
	// ServerName is the name that a server's certificate must contain. If it is empty, the host of
	// the server's address is used.
	ServerName string `yaml:"server_name"`
}

// RegisterFlags registers the client TLS flags under the given prefix.
func (c *ClientConfig) RegisterFlags(prefix string, f *flag.FlagSet) {
	f.BoolVar(&c.Enabled, prefix+".enabled", false, "Use TLS for connections to other instances.")
	f.StringVar(&c.CertFile, prefix+".cert-file", "",
		"Path of the PEM client certificate to present to other instances. TLS files are reloaded when they change.")
	f.StringVar(&c.KeyFile, prefix+".key-file", "", "Path of the PEM private key of the client certificate.")
	f.StringVar(&c.CAFile, prefix+".ca-file", "",
		"Path of the PEM CA certificates used to verify other instances. If empty, the system's CA "+
			"certificates are used.")
	f.StringVar(&c.ServerName, prefix+".server-name", "",
		"Server name that the certificates of other instances must contain. If empty, the host of the instance's "+
			"address is used.")
}

// Validate checks that the client TLS settings are consistent. It does not read the files.
func (c *ClientConfig) Validate() error {
	if (c.CertFile == "") != (c.KeyFile == "") {
		return errors.New("cert_file and key_file must be set together")
	}
	if !c.Enabled && (c.CertFile != "" || c.CAFile != "" || c.ServerName != "") {
		return errors.New("cert_file, ca_file and server_name require TLS; set enabled: true")
	}
	return nil
}

// ServerConfig holds the TLS settings of a listener.
type ServerConfig struct {
	// CertFile and KeyFile are the server certificate and its key. If they are empty, TLS is
	// disabled.
	CertFile string `yaml:"cert_file"`
	KeyFile  string `yaml:"key_file"`
	// ClientCAFile contains CA certificates. If it is set, clients must present a certificate
	// signed by one of these CAs.
	ClientCAFile string `yaml:"client_ca_file"`
}

// RegisterFlags registers the server TLS flags under the given prefix.
func (c *ServerConfig) RegisterFlags(prefix string, f *flag.FlagSet) {
	f.StringVar(&c.CertFile, prefix+".cert-file", "",
		"Path of the PEM server certificate. If set, the listener accepts only TLS connections. TLS files are "+
			"reloaded when they change.")
	f.StringVar(&c.KeyFile, prefix+".key-file", "", "Path of the PEM private key of the server certificate.")
	f.StringVar(&c.ClientCAFile, prefix+".client-ca-file", "",
		"Path of the PEM CA certificates used to verify clients. If set, clients must present a certificate signed "+
			"by one of these CAs (mutual TLS).")
}

// Enabled reports whether the listener uses TLS.
func (c *ServerConfig) Enabled() bool { return c.CertFile != "" }

// Validate checks that the server TLS settings are consistent. It does not read the files.
func (c *ServerConfig) Validate() error {
	if (c.CertFile == "") != (c.KeyFile == "") {
		return errors.New("cert_file and key_file must be set together")
	}
	if c.CertFile == "" && c.ClientCAFile != "" {
		return errors.New("client_ca_file requires cert_file and key_file")
	}
	return nil
}

// OpenClient loads a client's TLS files. It returns an error if a file is missing or invalid.
func OpenClient(c ClientConfig, log *slog.Logger) (*Files, error) { return open(log, c.Read) }

// OpenServer loads a listener's TLS files. It returns an error if a file is missing or invalid.
func OpenServer(c ServerConfig, log *slog.Logger) (*Files, error) { return open(log, c.read) }

// CheckFiles loads the client's TLS files as at startup, and returns an error if a file is missing
// or invalid. It does nothing if TLS is disabled.
func (c *ClientConfig) CheckFiles() error {
	if !c.Enabled {
		return nil
	}
	_, err := c.Read()
	return err
}

// CheckFiles loads the server's TLS files as at startup, and returns an error if a file is missing
// or invalid. It does nothing if TLS is disabled.
func (c *ServerConfig) CheckFiles() error {
	if !c.Enabled() {
		return nil
	}
	_, err := c.read()
	return err
}

// Read loads the TLS files once and returns the configuration. Use it for short-lived clients,
// which do not need to reload certificates.
func (c *ClientConfig) Read() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: c.ServerName}
	if err := addKeyPair(config, c.CertFile, c.KeyFile); err != nil {
		return nil, err
	}
	var err error
	if config.RootCAs, err = addCAs(x509.NewCertPool(), c.CAFile); err != nil {
		return nil, fmt.Errorf("ca_file: %w", err)
	}
	return config, nil
}

func (c *ServerConfig) read() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if err := addKeyPair(config, c.CertFile, c.KeyFile); err != nil {
		return nil, err
	}
	pool, err := addCAs(x509.NewCertPool(), c.ClientCAFile)
	if err != nil {
		return nil, fmt.Errorf("client_ca_file: %w", err)
	}
	if pool != nil {
		config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, pool
	}
	return config, nil
}

func addKeyPair(config *tls.Config, cert, key string) error {
	if cert == "" {
		return nil
	}
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		return fmt.Errorf("cert_file %s and key_file %s are not a valid key pair: %w", cert, key, err)
	}
	config.Certificates = []tls.Certificate{pair}
	return nil
}

// SystemCAsWith returns the system's CA certificates together with those in a PEM file. If path is
// empty, it returns nil, which selects the system's certificates in a tls.Config.
func SystemCAsWith(path string) (*x509.CertPool, error) {
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool() // The file is sufficient on a system without certificates.
	}
	return addCAs(pool, path)
}

// addCAs adds the CA certificates in a PEM file to pool, and returns pool. It returns nil if path is
// empty.
func addCAs(pool *x509.CertPool, path string) (*x509.CertPool, error) {
	if path == "" {
		return nil, nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if !pool.AppendCertsFromPEM(data) {
		return nil, fmt.Errorf("%s contains no certificate in PEM format", path)
	}
	return pool, nil
}

// Files provides a TLS configuration that is rebuilt from its files for each handshake. If the
// files are invalid, the last valid configuration stays in use, so that a partly completed
// certificate rotation does not break connections. Files is safe for concurrent use.
type Files struct {
	read   func() (*tls.Config, error)
	log    *slog.Logger
	last   atomic.Pointer[tls.Config]
	warned atomic.Bool // true once the current reload failure has been logged
}

// open loads the TLS files for the first time. Unlike a reload, it fails if they are invalid.
func open(log *slog.Logger, read func() (*tls.Config, error)) (*Files, error) {
	config, err := read()
	if err != nil {
		return nil, err
	}
	f := &Files{read: read, log: log}
	f.last.Store(config)
	return f, nil
}

// Current rereads the TLS files and returns the latest valid configuration. The caller must clone
// the result before modifying it.
func (f *Files) Current() *tls.Config {
	config, err := f.read()
	if err == nil {
		f.last.Store(config)
		f.warned.Store(false)
	} else if !f.warned.Swap(true) {
		f.log.Warn("changed TLS files are invalid, keeping the previous ones", "err", err)
	}
	return f.last.Load()
}

// ClientCertificate implements tls.Config.GetClientCertificate with the current files. Like package
// tls, it presents no certificate that the server would not accept.
func (f *Files) ClientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	if certs := f.Current().Certificates; len(certs) > 0 && request.SupportsCertificate(&certs[0]) == nil {
		return &certs[0], nil
	}
	return &tls.Certificate{}, nil
}
