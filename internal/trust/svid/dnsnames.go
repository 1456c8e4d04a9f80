package svid

import (
	"crypto/sha256"
	"encoding/binary"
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

func (i *Issuer) nameDigests(node string) map[string]uint64 {
	if i.cfg.Names == nil {
		return nil
	}
	digests := map[string]uint64{}
	for uid, names := range i.cfg.Names.NamesOnNode(node) {
		digests[uid] = NamesDigest(names)
	}
	return digests
}
