package policies

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/policy"
)

// nodeAddresses maps the addresses of this cluster's nodes to node names. Peers'
// secondary addresses are left out: nothing proves that a peer owns them.
func (v view) nodeAddresses() map[netip.Addr]string {
	all := map[netip.Addr]string{}
	for d := range v.localDocuments(policy.KindNode) {
		for _, a := range d.Addresses {
			if all[a.Addr()] != v.node { // Nodes behind one NAT share an ExternalIP.
				all[a.Addr()] = d.Name
			}
		}
	}
	for n := range withPrefix(v, v.Nodes, v.cluster+"/") {
		for _, cidr := range n.PodCIDRs {
			if n.Chained { // The primary plugin's tunnel interface and bridge.
				all[cidr.Addr()], all[cidr.Addr().Next()] = n.Name, n.Name
			}
		}
	}
	return all
}

// addressesOfNode returns the addresses of one of this cluster's nodes.
func (v view) addressesOfNode(name string) (all []netip.Addr) {
	if n, known := get(v, v.Nodes, identity.Node{Cluster: v.cluster, Name: name}); known {
		all = append(all, n.Address, n.OtherAddress)
	}

	d, _ := v.document(policy.Ref{Cluster: v.cluster, Kind: policy.KindNode, Name: name})
	for _, a := range d.Addresses {
		all = append(all, a.Addr())
	}
	return all
}

// nodeIdentities returns nodeAddresses as this node's kernel classifies them.
func (v view) nodeIdentities() map[netip.Addr]identity.Number {
	all := map[netip.Addr]identity.Number{}
	for a, node := range v.nodeAddresses() {
		all[a] = identity.RemoteNode
		if node == v.node {
			all[a] = identity.Host
		}
	}
	return all
}

// reportsTimeout keeps explain usable while etcd is unavailable.
const reportsTimeout = 2 * time.Second

// addressReports returns the nodes' reports, for their addresses.
func (p *Policies) addressReports(ctx context.Context) map[string]nodeReport {
	ctx, cancel := context.WithTimeout(ctx, reportsTimeout)
	defer cancel()
	reports, _ := p.listReports(ctx) // Without etcd, this node's addresses are still known.
	reports[p.cfg.Node.Name] = nodeReport{Addresses: p.hostAddresses(), HostPorts: p.hostPorts()}
	return reports
}

// resolveHostAddress recognizes an end at an interface address that its Node
// object does not list. Only that node treats the address as its own, so the
// result depends on the subject whose policies are evaluated.
func (e *explainer) resolveHostAddress(end, subject *namedEnd) {
	if end.Kind != policy.World || end.Address.IsUnspecified() {
		return
	}
	var owners []string
	for node, r := range e.nodeReports() {
		if slices.Contains(r.Addresses, end.Address) && (end == subject || node == subject.node.Node) {
			owners = append(owners, node)
		}
	}
	if len(owners) == 1 {
		end.Kind = policy.RemoteNode
		end.node = identity.NodeName{Cluster: e.cluster, Node: owners[0]}
	}
}

// maxHostAddresses bounds the size of a node's report.
const maxHostAddresses = 64

func (p *Policies) hostAddresses() []netip.Addr {
	all, err := p.enforcer.kernel.maps.HostAddresses()
	if err != nil {
		p.cfg.Log.Debug("cannot list the node's addresses", "error", err)
	}
	return all[:min(len(all), maxHostAddresses)]
}
