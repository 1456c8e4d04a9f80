package federation

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"

	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"causeway/identity/spiffe/svid"
	"causeway/internal/yamlfile"
)

// The profiles of the SPIFFE Federation standard.
const (
	ProfileSPIFFE = "https_spiffe"
	ProfileWeb    = "https_web"
)

const (
	// maxDomains keeps the state within a ConfigMap's 1 MiB.
	maxDomains          = 10
	maxPeers            = 255
	maxDeclarationBytes = 1 << 20
	maxURLBytes         = 1024
)

// Declaration says which other trust domains a cluster trusts.
type Declaration struct {
	// Peers has the trust domain of each peer that does not use CLUSTER.MESH.
	Peers        map[string]string `json:"peers,omitempty"`
	TrustDomains []Domain          `json:"trustDomains,omitempty"`
}

// Domain declares a foreign trust domain.
type Domain struct {
	Name string `json:"name"`
	// URL is its bundle endpoint. Without one, Bundle is static.
	URL     string `json:"url,omitempty"`
	Profile string `json:"profile,omitempty"`
	// EndpointID is the SPIFFE ID of an https_spiffe endpoint.
	EndpointID string `json:"endpointID,omitempty"`
	// Bundle is in PEM or in SPIFFE's format. With a URL, it is used until the
	// first successful poll.
	Bundle string `json:"bundle,omitempty"`
	// WebCAs, in PEM, replace the system's roots for an https_web endpoint.
	WebCAs string `json:"webCAs,omitempty"`
}

// Parse parses and validates the declaration of the cluster with trust domain own.
func Parse(text []byte, own string) (d Declaration, err error) {
	if len(text) > maxDeclarationBytes {
		return d, fmt.Errorf("it has more than %d bytes", maxDeclarationBytes)
	}
	if err := yamlfile.Unmarshal(text, &d); err != nil {
		return d, fmt.Errorf("%.300s", err.Error())
	}
	if len(d.TrustDomains) > maxDomains || len(d.Peers) > maxPeers {
		return d, fmt.Errorf("it has %d trust domains and %d peers; the limits are %d and %d",
			len(d.TrustDomains), len(d.Peers), maxDomains, maxPeers)
	}
	owners := map[string]string{own: "this cluster"}
	claim := func(domain, owner string) error {
		if other, taken := owners[domain]; taken {
			return fmt.Errorf("trust domain %s already belongs to %s", domain, other)
		}
		owners[domain] = owner
		return svid.CheckTrustDomain(domain)
	}
	for _, peer := range slices.Sorted(maps.Keys(d.Peers)) {
		if err := claim(d.Peers[peer], "peer "+peer); err != nil {
			return d, fmt.Errorf("peers: %.64s: %w", peer, err)
		}
	}
	for i, domain := range d.TrustDomains {
		if err = claim(domain.Name, "an earlier entry"); err == nil {
			err = domain.check()
		}
		if err != nil {
			return d, fmt.Errorf("trustDomains[%d]: %w", i, err)
		}
	}
	return d, nil
}

func (d Domain) check() error {
	if _, err := svid.ParseDocument(d.Name, []byte(d.Bundle)); d.Bundle != "" && err != nil {
		return fmt.Errorf("bundle: %w", err)
	}
	if d.URL == "" {
		if d.Bundle == "" || d.Profile+d.EndpointID+d.WebCAs != "" {
			return errors.New("set url and profile, or only bundle")
		}
		return nil
	}
	if err := checkURL(d.URL); err != nil {
		return fmt.Errorf("url: %w", err)
	}
	switch d.Profile {
	case ProfileSPIFFE:
		if id, err := spiffeid.FromString(d.EndpointID); err != nil || id.TrustDomain().Name() != d.Name {
			return fmt.Errorf("endpointID: want a SPIFFE ID in %s, such as spiffe://%[1]s/spire/server", d.Name)
		}
		if d.Bundle == "" || d.WebCAs != "" {
			return errors.New("https_spiffe requires bundle, which authenticates the first poll, and has no webCAs")
		}
	case ProfileWeb:
		if d.EndpointID != "" {
			return errors.New("endpointID requires the profile https_spiffe")
		}
		_, err := d.webRoots()
		return err
	default:
		return fmt.Errorf("profile %.32q: want https_spiffe or https_web", d.Profile)
	}
	return nil
}

// checkURL does not quote the URL, which may contain a password.
func checkURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || len(text) > maxURLBytes || u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
		return errors.New("want https://HOST[:PORT][/PATH], without a user name")
	}
	if ip, err := netip.ParseAddr(u.Hostname()); err == nil {
		return checkAddress(ip, nil)
	}
	return nil
}
