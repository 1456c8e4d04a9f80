package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"slices"
	"strings"

	"causeway/agent"
	"causeway/testbed/internal/plan"
	"causeway/tunnel/transit"
)

// NAT is how a cluster's private network is reached from other clusters.
type NAT string

const (
	// NATNone leaves the cluster on the common underlay, without a router.
	NATNone NAT = ""
	// NATDialOut accepts no inbound connections. Outbound ones get the router's
	// address and a random port, and their mappings expire quickly.
	NATDialOut NAT = "dial-out"
	// NATLoadBalancer is like NATDialOut, with one port of a load balancer that
	// leads to the first two nodes.
	NATLoadBalancer NAT = "load-balancer"
	// NATOneToOne gives each node and the etcd a public address.
	NATOneToOne NAT = "one-to-one"
)

// RouterState is a cluster's NAT router.
type RouterState struct {
	NAT NAT `json:"nat"`
	// Shared means that the cluster's machines are on the common underlay.
	Shared bool `json:"shared,omitempty"`
	// Inside and Outside are the router's own addresses.
	Inside  netip.Addr `json:"inside"`
	Outside netip.Addr `json:"outside"`
	// UDPBlocked means that the router forwards no UDP.
	UDPBlocked bool `json:"udpBlocked,omitempty"`
	// Balancer is nil unless NAT is [NATLoadBalancer].
	Balancer *BalancerState `json:"balancer,omitempty"`
}

// NATFor returns a cluster's kind of NAT.
func (o *Options) NATFor(cluster string) NAT { return cmp.Or(o.NATOf[cluster], o.NAT) }

func (o *Options) validateNAT() error {
	for _, cluster := range slices.Concat(slices.Sorted(maps.Keys(o.NATOf)), o.SharedNetwork) {
		if !slices.Contains(o.Clusters, cluster) {
			return fmt.Errorf("NAT set for unknown cluster %q: the clusters are %s", cluster, strings.Join(o.Clusters, ", "))
		}
	}
	needs := map[string]string{}
	for _, cluster := range o.Clusters {
		switch nat := o.NATFor(cluster); nat {
		case NATNone:
			continue
		case NATLoadBalancer:
			needs["haproxy"] = "haproxy"
		case NATDialOut, NATOneToOne:
		default:
			return fmt.Errorf("invalid NAT %q: must be %s, %s or %s", nat, NATDialOut, NATLoadBalancer, NATOneToOne)
		}
		maps.Copy(needs, vpcCommands())
		for _, other := range o.Clusters {
			if other != cluster && o.inVPC(cluster) && o.inVPC(other) {
				return fmt.Errorf("cluster %s cannot have both NAT and network %s, because it would share the VPC with %s: "+
					"give only one cluster such a network, as in --network %[1]s=%[2]s", cluster, o.NetworkFor(cluster), other)
			}
		}
	}
	switch {
	case len(needs) == 0 && (o.SameNodeAddresses || o.BlockUDP || len(o.SharedNetwork) > 0):
		return errors.New("equal node addresses, blocked UDP and a shared network need NAT routers: add --nat")
	case len(needs) > 0 && (len(o.Clusters) > plan.MaxNATClusters || o.Nodes > plan.MaxNATNodes):
		return fmt.Errorf("a test-bed with NAT has at most %d clusters of %d nodes", plan.MaxNATClusters, plan.MaxNATNodes)
	}
	for _, command := range slices.Sorted(maps.Keys(needs)) {
		if _, err := exec.LookPath(command); err != nil {
			return fmt.Errorf("NAT needs %s: apt-get install %s", command, needs[command])
		}
	}
	return nil
}

// inVPC reports whether a cluster's pod network needs the common underlay.
func (o *Options) inVPC(cluster string) bool { return podNetworks()[o.NetworkFor(cluster)].ipam != nil }

// planNAT gives a new cluster its router, and assigns its addresses.
func (o *Options) planNAT(underlay Underlay, c *ClusterState) {
	nat := o.NATFor(c.Name)
	if nat == NATNone {
		return
	}
	r := &RouterState{NAT: nat, Shared: slices.Contains(o.SharedNetwork, c.Name), UDPBlocked: o.BlockUDP}
	inside := plan.HostRouter
	if o.inVPC(c.Name) {
		r.Shared = true
		inside = plan.HostVPCRouter
	}
	if o.SameNodeAddresses && !r.Shared {
		c.AddressesOf = 1
	}
	r.Inside = underlay.address(c.addressesID(), inside)
	r.Outside = plan.OnInternet(underlay == UnderlayIPv6, c.ID, plan.HostRouter)
	c.Router = r
	if nat == NATLoadBalancer {
		r.Balancer = &BalancerState{Address: netip.AddrPortFrom(c.onInternet(plan.HostBalancer), plan.TransitPort), NodePort: transit.DefaultPort}
		for n := 1; n <= min(o.Nodes, 2); n++ {
			r.Balancer.Nodes = append(r.Balancer.Nodes, nodeName(n))
		}
	}
}

// configureNAT sets the addresses at which peers reach an agent's cluster.
func (c *ClusterState) configureNAT(cfg *agent.Config, n NodeState) {
	if c.Router == nil {
		return
	}
	if n.Transit {
		cfg.Transit.Node = new(true)
	}
	switch c.Router.NAT {
	case NATLoadBalancer:
		cfg.Peering.TransitEndpoints = []string{c.BalancerHost()}
	case NATOneToOne:
		cfg.Node.PublicAddress = c.PublicAddress(cfg.Node.Name)
		cfg.Peering.PublicStoreEndpoints = []string{"https://" + plan.KVStoreEndpoint(c.PublicAddress(kvstoreName))}
	}
}

// onInternet returns a public address of a cluster that has a router.
func (c *ClusterState) onInternet(host int) netip.Addr {
	return plan.OnInternet(c.Router.Outside.Is6(), c.ID, host)
}

// PublicAddress returns the address that 1:1 NAT gives to one of the cluster's
// nodes, or to "kvstore". It is invalid with other kinds of NAT.
func (c *ClusterState) PublicAddress(machine string) netip.Addr {
	switch {
	case c.Router == nil || c.Router.NAT != NATOneToOne:
		return netip.Addr{}
	case machine == kvstoreName:
		return c.onInternet(plan.HostKVStore)
	}
	return c.onInternet(plan.HostNodes + nodeNumber(machine))
}

// outsideAddresses returns all addresses that the cluster's router responds to
// on the public network.
func (c *ClusterState) outsideAddresses() []netip.Addr {
	all := []netip.Addr{c.Router.Outside}
	switch c.Router.NAT {
	case NATLoadBalancer:
		all = append(all, c.onInternet(plan.HostBalancer), c.onInternet(plan.HostBalancer+1))
	case NATOneToOne:
		all = append(all, c.PublicAddress(kvstoreName))
		for _, n := range c.Nodes {
			all = append(all, c.PublicAddress(n.Name))
		}
	}
	return all
}

// bridge returns the switch that the cluster's machines are plugged into.
func (c *ClusterState) bridge() string {
	if c.Router == nil || c.Router.Shared {
		return plan.BridgeName
	}
	return fmt.Sprintf("private%d", c.ID)
}

// addressesBetween returns the addresses that packets between two places have
// on the network that joins them.
func (s *State) addressesBetween(x, y string) (as, bs []netip.Addr, err error) {
	if as, err = s.addresses(x); err != nil {
		return nil, nil, err
	}
	if bs, err = s.addresses(y); err != nil {
		return nil, nil, err
	}
	a, inA := s.placeOf(x)
	b, inB := s.placeOf(y)
	if a.bridge() == b.bridge() {
		for i := range s.Clusters {
			if c := &s.Clusters[i]; c != a && c != b && (c.addressesID() == a.addressesID() || c.addressesID() == b.addressesID()) {
				return nil, nil, fmt.Errorf("a fault between %s and %s would also hit cluster %s, which has the same node addresses", x, y, c.Name)
			}
		}
		return as, bs, nil
	}
	if as, err = a.seenFromOutside(inA); err != nil {
		return nil, nil, err
	}
	bs, err = b.seenFromOutside(inB)
	return as, bs, err
}

// placeOf splits a valid place into its cluster and, if it names one, its machine.
func (s *State) placeOf(place string) (*ClusterState, string) {
	cluster, machine, _ := strings.Cut(place, "/")
	c, _ := s.cluster(cluster)
	return c, machine
}

func (c *ClusterState) seenFromOutside(machine string) ([]netip.Addr, error) {
	switch {
	case c.Router == nil:
		return nil, fmt.Errorf("cluster %s has no router, so no path to a cluster behind NAT", c.Name)
	case machine == "":
		return c.outsideAddresses(), nil
	case c.Router.NAT == NATOneToOne:
		return []netip.Addr{c.PublicAddress(machine)}, nil
	}
	return nil, fmt.Errorf("the machines of cluster %s share a public address: specify the whole cluster", c.Name)
}

// killTransit kills a node's transit process. Its agent starts another one.
func killTransit(ctx context.Context, s *State, v Victim) error {
	if _, err := s.node(v.Cluster, v.Node); err != nil {
		return err
	}
	ps, err := processesIn(s.cgroup(v.Cluster, v.Node, kindTransit))
	if err == nil && len(ps) == 0 {
		err = fmt.Errorf("node %s/%s has no transit process: its cluster has no transit peer, or its agent is down", v.Cluster, v.Node)
	}
	if err != nil {
		return err
	}
	return killAll(ctx, v, ps)
}
