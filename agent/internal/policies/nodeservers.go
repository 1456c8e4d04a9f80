package policies

import (
	"fmt"
	"slices"

	"causeway/agent/internal/exports"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/version"
	"causeway/policy"
)

// These functions follow a pod's connection to another cluster's node. They mirror host_access.h,
// returned_packets.h and real_node_ips.h in datapath/bpf/lib.

// towardPeerNode follows a connection of this cluster's pod until it leaves its node, and returns
// the destination as the peer knows it.
func (e *explainer) towardPeerNode(tr trace, to namedEnd) (_ trace, _ namedEnd, err error) {
	if tr.from.Kind != policy.Pod || tr.from.Cluster != e.cluster {
		return tr, to, nil
	}
	port := tr.leg.Port
	ipv6 := to.Address.Is6()
	namespace := tr.from.Labels[identity.NamespaceLabel]

	if to.Kind == policy.World {
		node, known := e.KnownNodes(e.read).ByAddress(to.Address)
		way, _ := get(e.view, e.Tunnels, identity.Tunnel{Cluster: node.Cluster, Node: node.Name})
		if !known || !way.AtAddress || !e.exportTo(node.Cluster).Has(namespace) || !hasNodePorts(tr.leg.Protocol) {
			return tr, to, nil
		}
		tr = tr.withEgress(to, port)
		tr.leg.RealIP = true
		to, err = e.locate("node/"+node.NodeName().String(), ipv6)
		return tr, to, err
	}

	if to.Kind != policy.RemoteNode || e.exportTo(to.node.Cluster).Has(namespace) || e.nodeOf(&to).AddressAliased {
		return tr, to, nil
	}
	tr.leg.outsideTunnel = true
	tr = tr.withEgress(to, port).withStep("the pod is hidden from %s, so it has its node's IP", to.node.Cluster)
	tr.from, err = e.locate("node/"+tr.from.node.String(), ipv6)
	return tr, to, err
}

func hasNodePorts(protocol string) bool {
	p := policy.Protocols[protocol]
	return p == policy.TCP || p == policy.UDP
}

func (v view) nodeOf(end *namedEnd) identity.Node {
	node, _ := get(v, v.Nodes, identity.Node{Cluster: end.node.Cluster, Name: end.node.Node})
	return node
}

// stopsAtNode returns the end of a pod's connection to another cluster's node, unless the
// tunnel admits it. served says whether the port is a Gateway's or an external frontend.
func (e *explainer) stopsAtNode(tr trace, to namedEnd, served bool) (_ []trace, err error) {
	from := tr.from
	port := tr.leg.Port
	tunneled := from.Kind == policy.Pod && to.Kind == policy.RemoteNode && to.identity != identity.Unknown
	if tunneled && from.Cluster == e.cluster {
		if way, _ := get(e.view, e.Tunnels, identity.Tunnel{Cluster: to.node.Cluster, Node: to.node.Node}); way.Unproven {
			return []trace{tr.withEgress(to, port).rejectedBy("%s: run clustermesh status", datapath.DropUnprovenNode)}, nil
		}
	}
	if !tunneled || from.Cluster == e.cluster || to.node.Cluster != e.cluster {
		return nil, nil
	}
	export := e.exportTo(from.Cluster)

	if hasNodePorts(tr.leg.Protocol) {
		key := datapath.ExportPort(l4.Protocol(policy.Protocols[tr.leg.Protocol].String()), port)
		ports := exports.PortsOf(e.Tables, e.read, e.nodeOf(&to))
		_, exported := ports.Exports(export)[key]
		_, open := ports.Open()[key]
		if pod, ok := e.hostPortAt(to, tr.leg.PolicyQuestion); ok {
			open, exported = true, export.Has(e.endAt(pod.Addr()).Labels[identity.NamespaceLabel])
		}
		switch {
		case exported, slices.Contains(e.cfg.PeerPorts, port), served && export.All():
			return nil, nil
		case open, served:
			return []trace{tr.withEgress(to, port).rejectedBy(
				"%s: port %d/%s of the node belongs to no Service that is exported to cluster %s",
				datapath.DropScopeDestination, port, tr.leg.Protocol, from.Cluster)}, nil
		}
	}
	return e.toServer(tr, to)
}

// toServer is stopsAtNode for a server of the node itself.
func (e *explainer) toServer(tr trace, to namedEnd) (_ []trace, err error) {
	sender := e.nodeOf(&tr.from)
	scoped := !e.exportTo(tr.from.Cluster).All()
	previous := version.IsPrevious(sender.Release)
	peer, _ := get(e.view, e.Peers, table.Peer{Name: tr.from.Cluster})
	if peer.Exempts06(sender) && !scoped && !e.cfg.JoinedHost {
		return nil, nil // See limitFlag06 in package datapath.
	}

	// A user of this cluster names a node by its real IP.
	byAlias := sender.AddressAliased && e.peer != "" && !tr.leg.RealIP
	returned := !previous && !sender.Path.Indirect() && !byAlias
	protocol := policy.Protocols[tr.leg.Protocol]
	isPing := protocol == policy.ICMP || protocol == policy.ICMPv6
	if (isPing && !returned) || e.hostRuleDecides(tr, to, sender.Path.Indirect() && !scoped) {
		return nil, nil
	}

	tr = tr.withEgress(to, tr.leg.Port)
	if !returned {
		return []trace{tr.rejectedBy("%s", closedHostAdvice(tr.from.Cluster))}, nil
	}
	external := policy.End{Kind: policy.World, Address: sender.Address}
	if verdict := e.hostVerdict(tr, external, to); !verdict.Allowed {
		return []trace{tr.rejectedBy("%s", verdict)}, nil
	}
	tr = tr.withStep("it is for a server of the node, so it crosses the network's firewalls with the IP of node %s",
		tr.from.node)
	if tr.from, err = e.locate("node/"+tr.from.node.String(), to.Address.Is6()); err != nil {
		return nil, err
	}
	return []trace{tr.deliveredTo(to, tr.leg.Port)}, nil
}

func closedHostAdvice(cluster string) string {
	return fmt.Sprintf("%s: allow the pods of %s at this port in a host policy, or share a Service for it",
		datapath.DropHostClosed, cluster)
}

// hostVerdict evaluates a node's policies for a client.
func (e *explainer) hostVerdict(tr trace, client policy.End, to namedEnd) policy.Verdict {
	c := policy.Connection{
		From: client, To: policy.Node(to.node.Cluster, to.node.Node, to.Address),
		Protocol: policy.Protocols[tr.leg.Protocol], Port: tr.leg.Port, Authenticated: true,
	}
	return policy.Decide(policy.Enforced(e.snapshot.policies), policy.Ingress, &c)
}

// hostRuleDecides reports whether a node's policies decide by a rule that selects the client or,
// with anyRule, by one for all clients too.
func (e *explainer) hostRuleDecides(tr trace, to namedEnd, anyRule bool) bool {
	verdict := e.hostVerdict(tr, tr.from.End, to)
	if verdict.Reason != policy.ByRule {
		return false
	}
	return anyRule || slices.ContainsFunc(verdict.By[0].Peers, func(p policy.Peer) bool { return !p.Any })
}
