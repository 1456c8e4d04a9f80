package nodelink

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/metadata"

	"causeway/identity/pki"
)

// Every node has the certificate that a peer issued, because it reads the
// peer's etcd. To distinguish itself from a node, the CA holder signs each
// connection with the key of its peering API certificate. The peer checks that
// against the CA in its record.
const (
	proofCertKey      = "causeway-proof-cert-bin"
	proofSignatureKey = "causeway-proof-signature-bin"
	proofLabel        = "EXPORTER-causeway-peering-proof"
)

// proof is the metadata of each call on one connection.
type proof map[string]string

func (p proof) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return p, nil
}

// RequireTransportSecurity is false because gRPC does not see the link's TLS.
func (proof) RequireTransportSecurity() bool { return false }

// proofDigest binds a proof to one TLS connection, so it cannot be replayed.
func proofDigest(state *tls.ConnectionState) ([]byte, error) {
	secret, err := state.ExportKeyingMaterial(proofLabel, nil, sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("derive the connection's proof: %w", err)
	}
	sum := sha256.Sum256(append([]byte(proofLabel), secret...))
	return sum[:], nil
}

func prove(cert *tls.Certificate, state *tls.ConnectionState) (proof, error) {
	digest, err := proofDigest(state)
	if err != nil {
		return nil, err
	}
	signature, err := cert.PrivateKey.(crypto.Signer).Sign(rand.Reader, digest, crypto.SHA256)
	if err != nil {
		return nil, fmt.Errorf("sign the connection's proof: %w", err)
	}
	return proof{proofCertKey: string(cert.Certificate[0]), proofSignatureKey: string(signature)}, nil
}

// VerifyProof checks that a request comes from a holder of a cluster's CA key.
func VerifyProof(ctx context.Context, cluster string, caPEM []byte, now time.Time) error {
	certs := metadata.ValueFromIncomingContext(ctx, proofCertKey)
	signatures := metadata.ValueFromIncomingContext(ctx, proofSignatureKey)
	state := TLSState(ctx)
	if len(certs) != 1 || len(signatures) != 1 || !state.HandshakeComplete {
		return errors.New("it has no proof")
	}
	leaf, err := x509.ParseCertificate([]byte(certs[0]))
	if err != nil {
		return errors.New("the proof's certificate is invalid")
	}
	ca, err := pki.ParseCert(caPEM)
	if err != nil {
		return err
	}
	if err := verifyIssued(leaf, ca, now); err != nil || leaf.Subject.CommonName != ServerName(cluster) {
		return errors.New("the proof's certificate is not a valid one for that cluster's peering API")
	}
	digest, err := proofDigest(state)
	if err != nil {
		return err
	}
	if key, ok := leaf.PublicKey.(*ecdsa.PublicKey); !ok || !ecdsa.VerifyASN1(key, digest, []byte(signatures[0])) {
		return errors.New("the proof's signature is invalid")
	}
	return nil
}
