package identity

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"causeway/internal/validate"
)

// NodeLabel returns the mesh's name for a Kubernetes Node. Keys and DNS records
// need a DNS label, but a Node may have a longer name with dots, as on EKS
// (ip-10-0-1-2.ec2.internal). Such a name becomes its first label and a hash of
// the whole. A DNS label, and the empty name, are returned unchanged.
func NodeLabel(name string) string {
	if name == "" || validate.Name("node", name) == nil {
		return name
	}
	first, _, _ := strings.Cut(name, ".")
	sum := sha256.Sum256([]byte(name))
	return first[:min(len(first), 54)] + "-" + hex.EncodeToString(sum[:4])
}
