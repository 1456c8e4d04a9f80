package svid

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// Federation is what agents need to know about other trust domains. It is
// immutable, and its JSON is part of the node API.
type Federation struct {
	// PeerDomains has the trust domain of each peer that does not use the default.
	PeerDomains map[string]string `json:"peerDomains,omitempty"`
	Foreign     []ForeignDomain   `json:"foreign,omitempty"`
	Problems    []string          `json:"problems,omitempty"`
	// Unknown is true until the stored state has been read. Only Problems is set.
	Unknown bool `json:"unknown,omitempty"`
}

// ForeignDomain is a trust domain outside the mesh.
type ForeignDomain struct {
	Name string `json:"name"`
	// URL is its bundle endpoint, or empty if its bundle is static.
	URL string `json:"url,omitempty"`
	// Bundle is the last valid one, from [Bundle.Encode]. It is empty if there is none.
	Bundle    json.RawMessage `json:"bundle,omitempty"`
	Refreshed time.Time       `json:"refreshed,omitzero"`
	// Error is why the last poll failed.
	Error string `json:"error,omitempty"`
}

// SetFederation sets what [Issuer.Trust] reports about other trust domains.
func (i *Issuer) SetFederation(f *Federation) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.trust.Federation = f
}

// Config returns the issuer's configuration, with its defaults.
func (i *Issuer) Config() Config { return i.cfg }

// EndpointPath is the path of the bundle endpoint's SPIFFE ID. No pod can have it,
// because theirs start with /ns/.
const EndpointPath = "/causeway/bundle-endpoint"

// EndpointCertificate issues an SVID for the bundle endpoint.
func (i *Issuer) EndpointCertificate() (*tls.Certificate, error) {
	i.mu.Lock()
	active := i.active
	problem := i.problem
	i.mu.Unlock()
	if problem != nil {
		return nil, problem
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	chain, err := active.sign(spiffeid.RequireFromPath(i.domain, EndpointPath), &key.PublicKey, i.cfg.Now(), i.cfg.TTL)
	if err != nil {
		return nil, err
	}
	out := &tls.Certificate{PrivateKey: key, Leaf: chain[0]}
	for _, cert := range chain {
		out.Certificate = append(out.Certificate, cert.Raw)
	}
	return out, nil
}

// encodeFederation returns f's digest, and its JSON unless the caller has it.
func encodeFederation(f *Federation, known []byte) (digest, data []byte) {
	if f == nil {
		return nil, nil
	}
	data, _ = json.Marshal(f) // Its bundles were encoded as JSON too.
	sum := sha256.Sum256(data)
	if bytes.Equal(known, sum[:]) {
		data = nil
	}
	return sum[:], data
}

// receivedFederation is the last [Federation] that an agent got.
type receivedFederation struct {
	digest []byte
	value  *Federation
}

// federationCache saves sending every foreign bundle with every poll.
type federationCache struct {
	last atomic.Pointer[receivedFederation]
}

func (c *federationCache) load() receivedFederation {
	if last := c.last.Load(); last != nil {
		return *last
	}
	return receivedFederation{}
}

// update returns the federation of a response to a request that named known.
func (c *federationCache) update(known receivedFederation, r *GetTrustResponse) (*Federation, error) {
	switch {
	case len(r.FederationDigest) == 0:
		return nil, nil
	case bytes.Equal(r.FederationDigest, known.digest):
		return known.value, nil
	}
	f := &Federation{}
	if err := json.Unmarshal(r.Federation, f); err != nil {
		return nil, fmt.Errorf("controller: invalid federated bundles: %w", err)
	}
	c.last.Store(&receivedFederation{r.FederationDigest, f})
	return f, nil
}
