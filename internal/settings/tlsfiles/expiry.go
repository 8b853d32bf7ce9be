package tlsfiles

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"time"
)

// maxNotice is the longest time before its expiry at which a certificate is reported.
const maxNotice = 14 * 24 * time.Hour

// Source is a setting that provides certificates.
type Source struct {
	Setting string
	// Path names a PEM file. If it is empty, Text holds the PEM data.
	Path, Text string
	// CA is true for a set of trusted certificates, and false for a certificate chain.
	CA bool
}

// Sources returns the client's certificate settings, whose names start with prefix.
func (c *ClientConfig) Sources(prefix string) []Source {
	return []Source{
		{Setting: prefix + "cert_file", Path: c.CertFile}, {Setting: prefix + "ca_file", Path: c.CAFile, CA: true},
	}
}

// Sources returns the listener's certificate settings, whose names start with prefix.
func (c *ServerConfig) Sources(prefix string) []Source {
	return []Source{
		{Setting: prefix + "cert_file", Path: c.CertFile},
		{Setting: prefix + "client_ca_file", Path: c.ClientCAFile, CA: true},
	}
}

// Limiting returns the certificate whose expiry makes s unusable, or nil if s has none. In a chain, this is the first
// one to expire. Among trusted certificates it is the last one, because replaced CAs often stay in the file.
func (s Source) Limiting() (_ *x509.Certificate, err error) {
	data := []byte(s.Text)
	if s.Path != "" {
		if data, err = os.ReadFile(s.Path); err != nil {
			return nil, fmt.Errorf("%s: %w", s.Setting, err)
		}
	}
	var certs []*x509.Certificate
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil { // The file may also contain a key.
			certs = append(certs, cert)
		}
	}
	byExpiry := func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }
	switch {
	case len(certs) == 0:
		return nil, nil
	case s.CA:
		return slices.MaxFunc(certs, byExpiry), nil
	default:
		return slices.MinFunc(certs, byExpiry), nil
	}
}

// RenewalOverdue reports whether cert expires within 14 days, and is in the last fifth of its lifetime. Automatic
// issuers renew before that, also for certificates that last only hours.
func RenewalOverdue(cert *x509.Certificate, now time.Time) bool {
	return cert.NotAfter.Sub(now) < min(maxNotice, cert.NotAfter.Sub(cert.NotBefore)/5)
}
