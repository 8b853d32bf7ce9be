package grpcpool

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/credentials"
)

// keyDerivationInfo separates the signing key from the use of the same cluster key for gossip. It is
// part of the protocol: processes with different values cannot connect to each other.
const keyDerivationInfo = "duramen grpc ed25519 v1"

var errUnknownClusterKey = errors.New("the peer's certificate matches no key in memberlist.encryption_keys")

// clusterKeyCredentials returns mutual TLS credentials, for clients and servers, that need no
// certificate authority. keys must not be empty.
//
// Each cluster key determines an Ed25519 key pair. A process presents a certificate for the first
// key, and accepts a peer whose certificate contains the public key of any key. Gossip uses the
// list in the same way, so one rotation procedure covers both protocols.
func clusterKeyCredentials(keys [][]byte) (credentials.TransportCredentials, error) {
	signers := make([]ed25519.PrivateKey, len(keys))
	for i, key := range keys {
		seed, err := hkdf.Key(sha256.New, key, nil, keyDerivationInfo, ed25519.SeedSize)
		if err != nil {
			return nil, fmt.Errorf("derive TLS key from cluster key %d: %w", i+1, err)
		}
		signers[i] = ed25519.NewKeyFromSeed(seed)
	}

	template := &x509.Certificate{Subject: pkix.Name{CommonName: "Duramen cluster member"}}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, signers[0].Public(), signers[0])
	if err != nil {
		return nil, fmt.Errorf("create certificate for cluster key: %w", err)
	}

	return credentials.NewTLS(&tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: signers[0]}},
		// The next two fields turn off only the checks of the issuer, the name and the validity period.
		// The handshake still verifies that the peer holds the private key of its certificate.
		InsecureSkipVerify: true,
		ClientAuth:         tls.RequireAnyClientCert,
		VerifyConnection:   func(s tls.ConnectionState) error { return verifyPeer(s.PeerCertificates, signers) },
		// Connections are long-lived, so every connection can afford a full proof of the key.
		SessionTicketsDisabled: true,
	}), nil
}

// verifyPeer returns an error unless the peer's certificate contains the public key of one of the
// signers. Only the first certificate counts, because the handshake proves possession of that key
// alone. Anyone can append a copy of a member's certificate to a chain.
func verifyPeer(chain []*x509.Certificate, signers []ed25519.PrivateKey) error {
	if len(chain) == 0 {
		return errUnknownClusterKey
	}
	public, ok := chain[0].PublicKey.(ed25519.PublicKey)
	if !ok || !slices.ContainsFunc(signers, func(s ed25519.PrivateKey) bool { return public.Equal(s.Public()) }) {
		return errUnknownClusterKey
	}
	return nil
}
