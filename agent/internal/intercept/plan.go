package intercept

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/lb/routing"
)

// cluster is what a node knows about its own cluster.
type cluster struct {
	nodes []identity.Node
	// listed has the names of the Kubernetes Nodes, or is nil while they are unknown.
	listed []string
	// declared are the configured pod CIDRs, and announced those that contain pods.
	declared, announced []netip.Prefix
}

// plan is the desired state for a cluster.
type plan struct {
	// nodeIPs maps the other nodes' IPs to their underlay addresses.
	nodeIPs map[netip.Addr]netip.Addr
	// closed are the CIDRs in which packets to unknown pods are dropped.
	closed []netip.Prefix
	// plain names the nodes that have another mode, and missing those without an agent.
	plain, missing []string
}

// plan closes the pod CIDRs once every node encrypts, since that would cut off
// the nodes that an installation has not reached yet. They stay closed when a
// Node is added.
func (c cluster) plan(wasClosed bool) plan {
	p := plan{nodeIPs: map[netip.Addr]netip.Addr{}}
	known := map[string]bool{}
	for _, n := range c.nodes {
		known[n.Name] = true
		if !n.EncryptsPods {
			p.plain = append(p.plain, n.Name)
		}
		for _, ip := range n.OverlayIPs {
			// A node must not attract traffic for other machines.
			if !n.Local && (routing.Contains(c.declared, ip) || routing.Contains(c.announced, ip)) {
				p.nodeIPs[ip] = n.Address
			}
		}
	}
	for _, n := range c.nodes { // These override any claim above.
		for _, ip := range []netip.Addr{n.Address, n.OtherAddress} {
			if !n.Local && ip.IsValid() {
				p.nodeIPs[ip] = n.Address
			}
		}
	}
	p.missing = slices.DeleteFunc(slices.Clone(c.listed), func(name string) bool { return known[name] })
	if len(p.plain) == 0 && (wasClosed || (c.listed != nil && len(p.missing) == 0)) {
		p.closed = c.declared
	}
	return p
}

func (p plan) problems() (all problem.List) {
	if len(p.plain) > 0 {
		all = append(all, problem.New(problem.Encryption,
			"pod traffic with %s is not encrypted: in chained mode, both nodes need encryption mode all",
			named(p.plain)))
	}
	if len(p.missing) > 0 {
		effect := "is not encrypted"
		if len(p.closed) > 0 {
			effect = "is dropped"
		}
		all = append(all, problem.New(problem.Encryption,
			"traffic to pods on %s %s, because no agent has registered there", named(p.missing), effect).
			Fix("run one on every node, or use encryption mode inter-cluster"))
	}
	return all
}

func named(nodes []string) string {
	if len(nodes) == 1 {
		return "node " + nodes[0]
	}
	return fmt.Sprintf("%d nodes, including %s,", len(nodes), nodes[0])
}

// Conflicts describes the features that do not work with the interception, going
// by the names of a node's interfaces. They may be enabled after the installation.
func Conflicts(interfaces []string) (all problem.List) {
	for _, c := range []struct{ prefix, effect string }{
		{"vlan.eth.", "encrypted traffic bypasses AWS security groups for pods"},
		{"antrea-gw", "Antrea forwards pod traffic in Open vSwitch, where Causeway cannot encrypt it"},
		{"ovn0", "Kube-OVN forwards pod traffic in Open vSwitch, where Causeway cannot encrypt it"},
		{"vethwe-", "Weave Net bridges pod traffic, so Causeway cannot encrypt it"},
	} {
		if i := slices.IndexFunc(interfaces, func(name string) bool { return strings.HasPrefix(name, c.prefix) }); i >= 0 {
			all = append(all, problem.New(problem.Encryption, "%s (interface %s)", c.effect, interfaces[i]).
				Fix("use encryption mode inter-cluster").
				About(problem.Object, interfaces[i]))
		}
	}
	return all
}

func nodeEntry(ip, node netip.Addr) datapath.InterceptEntry {
	return datapath.InterceptEntry{Prefix: netip.PrefixFrom(ip, ip.BitLen()), Node: node}
}
