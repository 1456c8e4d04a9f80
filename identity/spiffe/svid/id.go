package svid

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

// Granularity says which pods share a SPIFFE ID. There are no templates: each
// shape starts with the namespace, so no tenant can produce another's ID.
type Granularity string

// The granularities. Empty means PerServiceAccount.
const (
	PerNamespace      Granularity = "namespace"       // /ns/NAMESPACE
	PerServiceAccount Granularity = "service-account" // /ns/NAMESPACE/sa/ACCOUNT
	PerPod            Granularity = "pod"             // /ns/NAMESPACE/sa/ACCOUNT/pod/NAME
)

// Check rejects an unknown granularity.
func (g Granularity) Check() error {
	switch g {
	case "", PerNamespace, PerServiceAccount, PerPod:
		return nil
	}
	return fmt.Errorf("%q is not namespace, service-account or pod", string(g))
}

// ID returns a pod's SPIFFE ID. It rejects names that are not one path segment.
func (g Granularity) ID(domain spiffeid.TrustDomain, pod Pod) (spiffeid.ID, error) {
	switch g {
	case PerNamespace:
		return spiffeid.FromSegments(domain, "ns", pod.Namespace)
	case PerPod:
		return spiffeid.FromSegments(domain, "ns", pod.Namespace, "sa", pod.ServiceAccount, "pod", pod.Name)
	}
	return idOf(domain, pod)
}

// ID returns the SPIFFE ID of a pod's X.509 SVIDs and JWT-SVIDs. The error wraps
// [ErrDenied].
func (i *Issuer) ID(pod Pod) (spiffeid.ID, error) {
	id, err := i.cfg.Granularity.ID(i.domain, pod)
	if err != nil {
		return id, fmt.Errorf("%w: pod %q in namespace %q with service account %q: %w",
			ErrDenied, pod.Name, pod.Namespace, pod.ServiceAccount, err)
	}
	return id, nil
}

// maxCommonName is ub-common-name of RFC 5280.
const maxCommonName = 64

// commonName returns DOMAIN:NAMESPACE[:ACCOUNT[:POD]]. No part can contain a
// colon, so the name is unambiguous. It is also no hostname, which matters to
// TLS clients that fall back to the common name. A long name ends with "~" and a
// 128-bit hash of the ID.
func commonName(id spiffeid.ID) string {
	name := id.TrustDomain().Name()
	segments := strings.Split(id.Path(), "/")
	for i := 2; i < len(segments); i += 2 {
		name += ":" + segments[i]
	}
	if len(name) <= maxCommonName {
		return name
	}
	sum := sha256.Sum256([]byte(id.String()))
	return fmt.Sprintf("%s~%x", name[:maxCommonName-33], sum[:16])
}

// maxTrustDomain is the limit of the SPIFFE ID standard, in bytes.
const maxTrustDomain = 255

// CheckTrustDomain rejects anything but the bare name of a trust domain.
func CheckTrustDomain(name string) error {
	domain, err := spiffeid.TrustDomainFromString(name)
	// X.509 parsers reject a URI whose host has an empty label.
	if err != nil || domain.Name() != name || len(name) > maxTrustDomain || strings.Contains("."+name+".", "..") {
		return fmt.Errorf("trust domain %.64q: want a name in lower case, such as prod.example.org", name)
	}
	return nil
}

// DefaultOwner returns the cluster whose default trust domain in mesh is domain,
// if it has that form. Such a domain is reserved, even before the cluster exists.
func DefaultOwner(domain, mesh string) (cluster string, ok bool) {
	cluster, rest, _ := strings.Cut(domain, ".")
	return cluster, rest == mesh && mesh != ""
}
