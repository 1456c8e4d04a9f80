package pki

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"
	"sync"
)

const (
	peerPrefix = "peer-"
	nodePrefix = "node:"
	// randomLength is the number of random base32 characters at the end of a
	// user name. Their 40 bits keep names from repeating.
	randomLength = 8
)

var (
	clusterName = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	})
	randomEnd = regexp.MustCompile(`^[a-z2-7]{8}$`)
)

// PeerUser returns a new user name for a peer, of the form peer-CLUSTER-RANDOM.
// The name changes each time the clusters are connected, so certificates from
// an earlier connection never regain access.
func PeerUser(cluster string) string {
	return peerPrefix + cluster + "-" + strings.ToLower(rand.Text()[:randomLength])
}

// ClusterOf extracts the cluster name from a peer's user name.
func ClusterOf(user string) (cluster string, ok bool) {
	rest, ok := strings.CutPrefix(user, peerPrefix)
	end := strings.LastIndexByte(rest, '-')
	if !ok || end < 0 || !randomEnd.MatchString(rest[end+1:]) || !clusterName().MatchString(rest[:end]) {
		return "", false
	}
	return rest[:end], true
}

// NodeUser returns a new user name for a node, of the form node:NAME:RANDOM. The
// name changes when a node is readmitted, so its old certificates stay revoked.
func NodeUser(node string) string {
	return nodePrefix + node + ":" + strings.ToLower(rand.Text()[:randomLength])
}

// NodeOf extracts the node name from a node's user name.
func NodeOf(user string) (node string, ok bool) {
	rest, ok := strings.CutPrefix(user, nodePrefix)
	node, random, _ := strings.Cut(rest, ":")
	if !ok || node == "" || len(random) != randomLength {
		return "", false
	}
	return node, true
}

func checkCluster(cluster string) error {
	if !clusterName().MatchString(cluster) {
		return fmt.Errorf("pki: cluster name %.70q: want 1 to 63 lower case letters, digits and hyphens, "+
			"with no hyphen at either end", cluster)
	}
	return nil
}
