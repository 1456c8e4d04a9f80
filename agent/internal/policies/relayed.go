package policies

import (
	"net/netip"
	"strings"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

// These functions tell what policies see of a client or a backend behind a node port, a host
// port or an external IP. They mirror client_relay.h, policy_clients.h and policy_backends.h
// in datapath/bpf/lib.

// asRelayed rewrites a client to what its backend's policies see, and reports whether the last
// hop is authenticated.
func (v view) asRelayed(from, to *namedEnd, relayName string) (authenticated bool) {
	relay := namedEnd{Kind: policy.Pod}
	relay.node.Cluster, relay.node.Node, _ = strings.Cut(relayName, "/")
	foreign := relay.node.Cluster != v.cluster

	switch {
	case from.Kind != policy.Pod:
		external := policy.End{Kind: policy.World, Address: from.Address}
		isNode := from.Kind == policy.RemoteNode && from.identity != identity.Unknown
		// A peer may not claim the address of another cluster's node.
		if foreign && from.identity != identity.Unknown && from.node.Cluster != relay.node.Cluster {
			external.Within = policy.Anywhere(to.Address)
		}
		from.End = external
		from.node = identity.NodeName{}
		if isNode {
			from.End = nodeAtPort(external)
		}
	case from.Cluster != relay.node.Cluster && foreign:
		from.End = hiddenAtPort(v.asNamedBy(from, relay.node.Cluster, true), to.Address)
		from.Claimed = true
	case from.Cluster != relay.node.Cluster:
		from.External = v.externalClient(from)
	case relay.node != to.node && v.isAliased(from):
		from.Within = policy.Anywhere(to.Address)
	}
	return v.authenticated(&relay, to)
}

// nodeAtPort returns a node that is an external client, unless a rule denies nodes.
func nodeAtPort(external policy.End) policy.End {
	node := external
	node.Kind = policy.RemoteNode
	node.External = &external
	node.Claimed = true
	return node
}

// hiddenAtPort returns a client of which neither its own address nor its node's is known.
func hiddenAtPort(client policy.End, backend netip.Addr) policy.End {
	client.Within = policy.Anywhere(backend)
	client.External = &policy.End{Kind: policy.World, Address: client.Address, Within: client.Within}
	return client
}

// externalClient returns a peer's pod as the client that servers see.
func (v view) externalClient(pod *namedEnd) *policy.End {
	external := &policy.End{Kind: policy.World, Address: pod.Address}
	node, _ := get(v, v.Nodes, identity.Node{Cluster: pod.node.Cluster, Name: pod.node.Node})
	for _, a := range []netip.Addr{node.Address, node.OtherAddress} {
		if a.IsValid() && a.Is4() == pod.Address.Is4() && !node.AddressAliased {
			external.Address = a
		}
	}
	return external
}

// asNamedBy returns what this cluster makes of a pod that a cluster's node names. A third
// cluster's identity means something only together with an address that both have for it.
func (v view) asNamedBy(pod *namedEnd, cluster string, withAddress bool) policy.End {
	if cluster == v.cluster || cluster == pod.Cluster || (withAddress && !v.isAliased(pod)) {
		return pod.End
	}
	return policy.End{Kind: policy.Stranger, Address: pod.Address}
}

// asProxiedClient returns the client of a proxy at a node port or an external IP. from is its address.
func (v view) asProxiedClient(q sideQuestion, from, to namedEnd) namedEnd {
	seen := namedEnd{name: from.name}
	external := policy.End{Kind: policy.World, Address: from.Address, Within: policy.Anywhere(to.Address)}
	client, err := v.locate(q.Client, q.IPv6)

	switch {
	case strings.HasPrefix(q.Client, "node/"):
		seen.End = nodeAtPort(external)
	case err != nil:
		seen.End = hiddenAtPort(policy.End{Kind: policy.Stranger, Address: from.Address}, to.Address)
		seen.Claimed = q.Entry != v.cluster
	case client.Kind == policy.Pod:
		seen.End = hiddenAtPort(v.asNamedBy(&client, q.Entry, false), to.Address)
		seen.Claimed = q.Entry != v.cluster && q.Entry != client.Cluster
	default:
		seen.End = external
	}
	return seen
}

// asRecorded completes a client that the kernel has recorded at a node port or host port.
func (v view) asRecorded(from *namedEnd, s policy.Flow) {
	at := v.endAt(s.Peer)
	atNode := at.Kind == policy.RemoteNode

	switch {
	case !s.Masqueraded:
		if from.Kind == policy.World && atNode && !from.Within.IsValid() {
			from.End = nodeAtPort(from.End)
		}
		return
	case atNode:
		from.Within = policy.Anywhere(s.Peer)
		from.External = &policy.End{Kind: policy.World, Address: s.Peer}
	case from.Within.IsValid():
		from.End = hiddenAtPort(from.End, s.Peer)
	default:
		from.External = v.externalClient(&at)
	}
	from.Claimed = s.Claimed || from.Kind == policy.RemoteNode
}

// claimNotes explains the denial of a pod that a rule would allow if its identity were proven.
func claimNotes(policies []*policy.Policy, d policy.Direction, c policy.Connection, verdict policy.Verdict) []string {
	if verdict.Allowed || !c.From.Claimed || c.From.Kind != policy.Pod {
		return nil
	}

	c.From.Claimed = false
	if !policy.Decide(policies, d, &c).Allowed {
		return nil
	}
	return []string{"a rule allows this pod, but the node that forwards the connection is in another cluster " +
		"and cannot vouch for it: connect to the Service's cluster IP"}
}

// proxiedBackends is BACKENDS_COMPARED in backend_tag.h.
const proxiedBackends = 32

// namesProxiedBackend reports whether a node can name the backend of its proxy in advance.
func (v view) namesProxiedBackend(f *lb.Frontend, targets []netip.AddrPort) bool {
	for _, t := range targets {
		if b := v.endAt(t.Addr()); b.Kind != policy.Pod || b.identity != v.endAt(targets[0].Addr()).identity {
			return false
		}
	}
	return !f.Routed && len(targets) < proxiedBackends
}

// evaluateBackend applies a pod's egress deny rules to the backend behind another node's port.
func (e *explainer) evaluateBackend(q sideQuestion, from, to namedEnd) api.PolicySide {
	c := policy.Connection{
		From: from.End, To: e.asNamedBy(&to, q.Entry, true), Protocol: policy.Protocols[q.Protocol], Port: q.Port,
	}
	if q.Unnamed {
		c.To = policy.End{Kind: policy.Stranger}
	}
	backend := "the backend " + to.name
	if c.To.Kind == policy.Stranger {
		backend = "a backend that the node cannot name, which may be any pod"
	}
	if c.To.Kind == policy.Stranger || (q.Entry != e.cluster && e.isAliased(&to)) {
		c.To.Address = policy.Anywhere(to.Address).Addr()
	}

	s := api.PolicySide{Allowed: true, Node: from.node.String()}
	if verdict, denied := policy.Denies(policy.Enforced(e.snapshot.policies), policy.Egress, &c); denied {
		describe(&s, verdict)
		s.Why += " at " + backend
	} else if verdict, denied := policy.Denies(e.snapshot.policies, policy.Egress, &c); denied {
		s.Audit = verdict.String()
	}
	return s
}
