package lb

import (
	"fmt"

	"causeway/identity"
)

// Channel adds the rules for Services and their backends to those for nodes and addresses.
type Channel struct{ identity.Channel }

// CheckService returns an error if the channel may not publish s.
func (c Channel) CheckService(s Service) error {
	return c.CheckOrigin("service entry "+s.Name.String(), s.Cluster, identity.ClusterID(s.ClusterID))
}

// CheckSlice returns an error if the channel may not publish the backends in s.
// The owner is the previously accepted node named by s.Node. A cluster-owned
// slice has no owner, so each backend is checked against its own node. The
// caller must omit backends whose nodes have not been accepted yet.
func (c Channel) CheckSlice(s Slice, owner identity.Node) error {
	what := fmt.Sprintf("slice entry %s/%s", s.Service, s.Slice)
	if err := c.CheckOrigin(what, s.Cluster, identity.ClusterID(s.ClusterID)); err != nil {
		return err
	}

	for _, b := range s.Backends {
		err := error(nil)
		if s.OfCluster() {
			err = c.CheckPodAddress(what, b.Address, b.Node)
		} else {
			err = c.CheckOwner(what, b.Address, s.Cluster, s.Node, owner)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckBackend returns an error if peers would reject a cluster-owned slice
// that contains b.
func (c Channel) CheckBackend(b Backend) error {
	return c.CheckPodAddress("slice "+b.Slice, b.Address, b.Node)
}
