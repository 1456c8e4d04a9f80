package testbed

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// Lease is a pod address that the test-bed has assigned or reserved.
type Lease struct {
	Cluster string     `json:"cluster"`
	Address netip.Addr `json:"address"`
	// Pod is NAMESPACE/NAME.
	Pod string `json:"pod"`
	// Node and Sandbox are empty in a reservation.
	Node    string `json:"node,omitempty"`
	Sandbox string `json:"sandbox,omitempty"`
}

// ipam is the part of a network that assigns addresses and connects pods.
type ipam struct {
	// pools returns the CIDRs from which a node may assign addresses, in order of
	// preference. The node has leased addresses to that many pods.
	pools func(c *ClusterState, n *NodeState, leased int) []netip.Prefix
	// add connects a pod and returns the CNI result.
	add func(context.Context, *podNetworking, attachment) ([]byte, error)
	// del undoes add. It must tolerate a pod that is partly connected or gone.
	del func(context.Context, *podNetworking, attachment) error
}

// attachment is a pod's connection to its node.
type attachment struct {
	cluster *ClusterState
	node    *NodeState
	Lease
	// netns is the path of the pod's network namespace.
	netns string
	// config is the CNI plugin's configuration, or nil without Kubernetes.
	config []byte
}

// ReserveAddress makes the next pod with this name get the address a, on
// whichever node it starts. If another pod still has a, that start fails.
func (b *Bed) ReserveAddress(ctx context.Context, cluster, namespace, pod string, a netip.Addr) error {
	return b.store.update(ctx, func(s *State) error {
		c, err := s.cluster(cluster)
		if err != nil {
			return err
		}
		if c.network().ipam == nil {
			return fmt.Errorf("network %s of cluster %s does not support choosing pod addresses", c.Network, cluster)
		}
		lease := Lease{Cluster: cluster, Pod: namespace + "/" + pod, Address: a}
		s.Leases = append(slices.DeleteFunc(s.Leases, lease.isReservation), lease)
		return nil
	})
}

// isReservation reports whether other reserves an address for l's pod.
func (l Lease) isReservation(other Lease) bool {
	return other.Sandbox == "" && other.Cluster == l.Cluster && other.Pod == l.Pod
}

func (l Lease) sameSandbox(other Lease) bool {
	return other.Cluster == l.Cluster && other.Sandbox == l.Sandbox
}

// lease records the address of a sandbox: the reserved one, or else the lowest
// that is free. Real plugins delay the reuse of an address; this one does not,
// so that addresses move between nodes as fast as possible.
func (s *State) lease(c *ClusterState, n *NodeState, want Lease) (Lease, error) {
	if i := slices.IndexFunc(s.Leases, want.sameSandbox); i >= 0 {
		return s.Leases[i], nil
	}
	if i := slices.IndexFunc(s.Leases, want.isReservation); i >= 0 {
		want.Address = s.Leases[i].Address
		s.Leases = slices.Delete(s.Leases, i, i+1)
	}
	taken := map[netip.Addr]bool{}
	leased := 0
	for _, l := range s.Leases {
		// Clusters may share a subnet, but not an overlay.
		if l.Cluster == c.Name || plan.VPC.Contains(l.Address) {
			taken[l.Address] = true
		}
		if l.Cluster == c.Name && l.Node == n.Name {
			leased++
		}
	}
	for a := range hostsOf(c.network().ipam.pools(c, n, leased)) {
		if !taken[a] && cmp.Or(want.Address, a) == a {
			want.Address = a
			s.Leases = append(s.Leases, want)
			return want, nil
		}
	}
	if want.Address.IsValid() {
		return want, fmt.Errorf("address %s is in use, or not available to node %s/%s", want.Address, c.Name, n.Name)
	}
	return want, fmt.Errorf("node %s/%s has no free pod address", c.Name, n.Name)
}

// hostsOf yields the addresses of each CIDR except its first and last.
func hostsOf(cidrs []netip.Prefix) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for _, cidr := range cidrs {
			for a := cidr.Addr().Next(); cidr.Contains(a.Next()); a = a.Next() {
				if !yield(a) {
					return
				}
			}
		}
	}
}

// attach leases an address to a sandbox and connects it. After a failure, the
// caller must call detach.
func (pn *podNetworking) attach(ctx context.Context, a *attachment) (result []byte, err error) {
	err = pn.store.update(ctx, func(s *State) (err error) {
		a.Lease, err = s.lease(a.cluster, a.node, a.Lease)
		return err
	})
	if err != nil {
		return nil, err
	}
	return a.cluster.network().ipam.add(ctx, pn, *a)
}

// detach disconnects a sandbox, and then releases its address.
func (pn *podNetworking) detach(ctx context.Context, a *attachment) error {
	s, err := pn.readState()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(s.Leases, a.sameSandbox)
	if i < 0 {
		return nil
	}
	a.Lease = s.Leases[i]
	if err := a.cluster.network().ipam.del(ctx, pn, *a); err != nil {
		return err
	}
	return pn.store.update(ctx, func(s *State) error {
		s.Leases = slices.DeleteFunc(s.Leases, a.sameSandbox)
		return nil
	})
}

// attachment returns nil if the test-bed does not assign the cluster's addresses.
func (s *State) attachment(l Lease, netns string) (*attachment, error) {
	n, err := s.node(l.Cluster, l.Node)
	if err != nil {
		return nil, err
	}
	c, err := s.cluster(l.Cluster)
	if err != nil || c.network().ipam == nil {
		return nil, err
	}
	return &attachment{cluster: c, node: n, Lease: l, netns: netns}, nil
}

// plainAttachment returns the attachment of a pod that [Bed.RunPod] starts.
func (pn *podNetworking) plainAttachment(s *State, cluster, node, namespace, name string) (*attachment, error) {
	return s.attachment(Lease{Cluster: cluster, Node: node, Pod: namespace + "/" + name, Sandbox: name},
		host.NetnsPath(pn.podNS(cluster, name)))
}

// attachPod connects a pod of [Bed.RunPod] and returns its addresses. It returns
// none if connecting the pod is the agent's job.
func (pn *podNetworking) attachPod(ctx context.Context, s *State, spec *PodSpec) ([]netip.Addr, error) {
	a, err := pn.plainAttachment(s, spec.Cluster, spec.Node, spec.Namespace, spec.Name)
	switch {
	case err != nil:
		return nil, err
	case a == nil && spec.Address.IsValid():
		return nil, fmt.Errorf("the network of cluster %s does not support choosing pod addresses", spec.Cluster)
	case a == nil:
		return nil, nil
	}
	a.Address = spec.Address
	_, err = pn.attach(ctx, a)
	return []netip.Addr{a.Address}, err
}

func (pn *podNetworking) detachPod(ctx context.Context, s *State, cluster, node, namespace, name string) error {
	a, err := pn.plainAttachment(s, cluster, node, namespace, name)
	if a == nil {
		return err
	}
	return pn.detach(ctx, a)
}
