package e2e

import (
	"fmt"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed"
)

// filteredNode is the node of east whose untunneled pod traffic is dropped.
const filteredNode = "node3"

// hybridRouting turns native routing on within each cluster.
func hybridRouting(o testbed.Options) testbed.Options {
	o.Routing = api.RoutingHybrid
	o.Encryption = identity.EncryptInterCluster
	return o
}

// withFilteredNode gives east a native pair of nodes, and two tunneled pairs.
func withFilteredNode(o testbed.Options) testbed.Options {
	o.Nodes = 3
	o.DropPodIPs = []string{"east/" + filteredNode}
	return o
}

// awaitEncapsulation waits until the underlay carries all of a path's requests
// and responses in VXLAN, or none of them.
func (m *mesh) awaitEncapsulation(tunneled bool, p markedPath) {
	m.Helper()
	m.eventually(fmt.Sprintf("the path to %s is tunneled: %t", p.to, tunneled), func() string {
		marker := newMarker()
		end := m.wiretap(marker)
		err := m.echoSizes(p, marker, 1000) // Fragments are always tunneled.
		seen := end()
		want := 0
		if tunneled {
			want = seen.marked
		}
		if err != nil || seen.marked == 0 || seen.markedVXLAN != want {
			return fmt.Sprintf("error %v, %d marked packets in VXLAN, %v", err, seen.markedVXLAN, seen)
		}
		return ""
	})
}
