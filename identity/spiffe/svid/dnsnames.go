package svid

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"slices"
	"strings"
)

// Names knows the DNS names that pods may have in their SVIDs. Nodes have no say
// in them.
type Names interface {
	// NamesOf fails if the pod is not known yet.
	NamesOf(namespace, name, uid string) ([]string, error)
	// NamesOnNode returns the names of a node's pods, by UID.
	NamesOnNode(node string) map[string][]string
}

// NamesDigest lets an agent notice that an SVID's DNS names are outdated.
func NamesDigest(names []string) uint64 {
	sum := sha256.Sum256([]byte(strings.Join(names, " ")))
	return binary.BigEndian.Uint64(sum[:])
}

func (i *Issuer) namesOf(pod Pod) ([]string, error) {
	if i.cfg.Names == nil {
		return nil, nil
	}
	return i.cfg.Names.NamesOf(pod.Namespace, pod.Name, pod.UID)
}

// namesOnNode returns [Trust.NameDigests] and [Trust.OmittedNames].
func (i *Issuer) namesOnNode(node string) (digests map[string]uint64, omitted map[string]string) {
	i.mu.Lock()
	active := i.active
	i.mu.Unlock()
	if i.cfg.Names == nil || active == nil {
		return nil, nil
	}
	digests = map[string]uint64{}
	omitted = map[string]string{}
	for uid, all := range i.cfg.Names.NamesOnNode(node) {
		names, forbidden := active.permitted(all)
		digests[uid] = NamesDigest(names)
		if len(forbidden) > 0 {
			omitted[uid] = forbidden[0]
		}
	}
	return digests, omitted
}

// permitted splits names by the CA's name constraints. One forbidden name would
// make the whole SVID invalid.
func (c *ca) permitted(all []string) (names, forbidden []string) {
	for _, name := range all {
		if slices.ContainsFunc(c.issuers, func(issuer *x509.Certificate) bool { return forbids(issuer, name) }) {
			forbidden = append(forbidden, name)
		} else {
			names = append(names, name)
		}
	}
	return names, forbidden
}

func forbids(issuer *x509.Certificate, name string) bool {
	// A constraint with a leading dot covers only subdomains.
	covers := func(constraint string) bool {
		c := strings.ToLower(constraint)
		return c == "" || name == c || strings.HasSuffix(name, "."+strings.TrimPrefix(c, "."))
	}
	return (len(issuer.PermittedDNSDomains) > 0 && !slices.ContainsFunc(issuer.PermittedDNSDomains, covers)) ||
		slices.ContainsFunc(issuer.ExcludedDNSDomains, covers)
}
