package httpserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/prometheus/exporter-toolkit/web"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// CheckWebConfig validates a web configuration file and the certificates that it refers to. An
// empty path is valid.
//
// If requests carry tokens, the file must not have basic authentication users. Both use the
// Authorization header, so one of the two checks would reject each request.
func CheckWebConfig(path string, tokens bool) error {
	err := web.Validate(path)
	if err == nil && path != "" && tokens {
		err = rejectUsers(path)
	}
	if err != nil {
		return fmt.Errorf("server.web_config_file %s: %w", path, err)
	}
	return nil
}

// webConfig holds the parts of a web configuration file that Duramen inspects.
type webConfig struct {
	TLS   web.TLSConfig     `yaml:"tls_server_config"`
	Users map[string]string `yaml:"basic_auth_users"`
}

func readWebConfig(path string) (file webConfig, _ error) {
	data, err := os.ReadFile(path)
	if err == nil {
		err = yaml.Unmarshal(data, &file)
	}
	file.TLS.SetDirectory(filepath.Dir(path))
	return file, err
}

// CertificateSources returns the certificate settings in a web configuration file. An empty path has none.
func CertificateSources(path string) ([]tlsfiles.Source, error) {
	if path == "" {
		return nil, nil
	}
	file, err := readWebConfig(path)
	return []tlsfiles.Source{
		{Setting: "tls_server_config.cert_file", Path: file.TLS.TLSCertPath, Text: file.TLS.TLSCert},
		{Setting: "tls_server_config.client_ca_file", Path: file.TLS.ClientCAs, Text: file.TLS.ClientCAsText, CA: true},
	}, err
}

// Scheme returns "https" if a web configuration file enables TLS, and "http" otherwise. An empty path is valid.
func Scheme(path string) (string, error) {
	if path == "" {
		return "http", nil
	}
	file, err := readWebConfig(path)
	if file.TLS.TLSCertPath == "" && file.TLS.TLSCert == "" {
		return "http", err
	}
	return "https", err
}

// AuthenticatesClients reports whether a web configuration file requires a password or a verified
// certificate from every client. An empty path is valid.
func AuthenticatesClients(path string) (bool, error) {
	if path == "" {
		return false, nil
	}
	file, err := readWebConfig(path)
	if err != nil {
		return false, fmt.Errorf("server.web_config_file %s: %w", path, err)
	}
	// Without its own CA, the server would accept a certificate from any public CA.
	hasCA := file.TLS.ClientCAs != "" || file.TLS.ClientCAsText != ""
	return len(file.Users) > 0 || file.TLS.ClientAuth == "RequireAndVerifyClientCert" && hasCA, nil
}

func rejectUsers(path string) error {
	file, err := readWebConfig(path)
	if err != nil {
		return err
	}
	if len(file.Users) > 0 {
		return errors.New("basic_auth_users cannot be combined with auth.credentials_file; replace the passwords " +
			"with tokens")
	}
	return nil
}
