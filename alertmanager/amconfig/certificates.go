package amconfig

import (
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
)

// maxRSABits is the limit that package crypto/tls applies to the certificates of a peer, but not to roots.
const maxRSABits = 8192

// checkRoots bounds the keys of trusted certificates. Verifying a signature takes quadratic time, and cannot be
// canceled. Like the TLS client, checkRoots skips certificates that cannot be parsed.
func checkRoots(text string) error {
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			continue
		}
		if key, ok := certificate.PublicKey.(*rsa.PublicKey); ok && key.N.BitLen() > maxRSABits {
			return fmt.Errorf("the key of a certificate exceeds the limit of %d bits", maxRSABits)
		}
	}
	return nil
}
