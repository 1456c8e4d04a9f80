package preflight

import (
	"causeway/identity"
	"causeway/internal/version"
)

// CheckVersion rejects another cluster that this one does not work with.
func CheckVersion(c identity.ClusterInfo) error {
	if version.IsPrevious(c.Version) && hidesUnsupportedNodes(c) {
		return version.Check("a node of cluster "+c.Name, "")
	}
	return version.Check("cluster "+c.Name, c.Version)
}
