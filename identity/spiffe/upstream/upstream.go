// Package upstream keeps a short-lived intermediate CA that another system, such
// as Vault or cert-manager, signs. That system's key never reaches Causeway.
//
// A [Renewer] generates a key, has a [Signer] sign its CSR, verifies the result
// (verify.go) and writes it to a [Store] as a [Record]. All replicas sign with
// the stored intermediate, so no request of a pod waits for the upstream.
package upstream

import (
	"context"
	"crypto/x509"
	"net/url"
	"time"
)

// Signer is an upstream CA.
type Signer interface {
	// Sign blocks until the CSR is signed or rejected. Its errors appear in status
	// and logs, so they must not contain credentials.
	Sign(context.Context, Request) (Response, error)
}

// Profile describes the intermediate that is wanted.
type Profile struct {
	CommonName string
	// TrustDomain is set for a CA of SVIDs, and empty for one of TLS servers.
	TrustDomain string
	// Constrain requires a URI name constraint for TrustDomain.
	Constrain bool
	// PathLen is the number of CAs between the intermediate and its leaves.
	PathLen int
	// Lifetime is a request, which the upstream may shorten.
	Lifetime time.Duration
}

func (p Profile) uris(path string) []*url.URL {
	if p.TrustDomain == "" {
		return nil
	}
	return []*url.URL{{Scheme: "spiffe", Host: p.TrustDomain, Path: path}}
}

func (p Profile) usages() []x509.ExtKeyUsage {
	if p.TrustDomain == "" {
		return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	}
	return []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
}

// Request asks for an intermediate.
type Request struct {
	Profile
	// CSR is in PEM form.
	CSR string
	// Waiting is called repeatedly, during Sign, with the cause of a delay.
	Waiting func(reason string)
}

// Response holds certificates in PEM form. They have not been verified.
type Response struct {
	// Chain starts with the intermediate. It may include the root.
	Chain string
	// Roots is empty if the upstream does not list them separately.
	Roots string
}

// Store holds one [Record], including its keys.
type Store interface {
	// Load returns empty Data if there is no record yet.
	Load(ctx context.Context) (Stored, error)
	// Save fails with kvstore.ErrConflict unless the record is still at version.
	Save(ctx context.Context, data []byte, version string) error
}

// Stored is the content of a Store.
type Stored struct {
	Data    []byte
	Version string
	// Request starts a renewal whenever it gets a new value.
	Request string
}

// StoreItem is the item of a CA's Secret that holds its Record.
const StoreItem = "upstream.json"
