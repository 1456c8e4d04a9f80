package policies

import (
	"cmp"
	"maps"
	"net/netip"
	"strings"

	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/policy"
)

// Outside the tunnel, as at a load balancer's IP, a pod has the address of its node. This file decides
// which nodes the datapath asks for that pod; see datapath/bpf/lib/sender_questions.h.

func podDenials(policies []*policy.Policy) (denials identity.PodDenials) {
	for _, p := range policies {
		for _, spec := range p.Specs {
			for i := range spec.Rules {
				r := &spec.Rules[i]
				denies := r.Action == policy.Deny && selectsPods(r)
				denials.Ingress = denials.Ingress || (denies && r.Direction == policy.Ingress)
				denials.Egress = denials.Egress || (denies && r.Direction == policy.Egress)
			}
		}
	}
	return denials
}

func answersQuestions(n *identity.Node) bool {
	return !n.Uninstalled && !n.Path.Indirect() && !ignoresQuestions06(n)
}

// askedClusters returns whether this node must ask all nodes, and the clusters whose nodes it must ask
// for their egress rules. Any client may get a backend in a cluster that has an ingress rule, but an
// egress rule concerns only its own cluster's pods.
func (e *enforcer) askedClusters(v view) (all bool, denyEgress map[string]bool) {
	all = podDenials(e.state.policies).Ingress

	// Within a chained cluster, nodes name their pods and backends unasked.
	denyEgress = map[string]bool{}
	if !e.cfg.Node.Chained && podDenials(e.state.policies).Egress {
		denyEgress[v.cluster] = true
	}

	for n := range withPrefix(v, v.Nodes, "") {
		if n.Cluster == v.cluster {
			continue
		}
		all = all || n.DeniesPods.Ingress
		if n.DeniesPods.Egress {
			denyEgress[n.Cluster] = true
		}
	}
	return all, denyEgress
}

// askedNodes maps the addresses that other nodes send from to those nodes. Of a peer's node, only
// the first address can be proven. A node on an indirect path is listed, although no packet comes from its
// stand-in address: that tells the datapath that it understands the senders that answers name.
func (v view) askedNodes(all bool, denyEgress map[string]bool) map[netip.Addr]datapath.AskedNode {
	first := map[netip.Addr]datapath.AskedNode{}
	others := map[netip.Addr]datapath.AskedNode{}
	shared := map[netip.Addr]bool{}

	for n := range withPrefix(v, v.Nodes, "") {
		if n.Local || n.Uninstalled || ignoresQuestions06(n) || (!all && !denyEgress[n.Cluster]) {
			continue
		}
		node := datapath.AskedNode{Address: n.Address, DeniesEgress: denyEgress[n.Cluster]}
		first[n.Address] = node
		if n.Cluster != v.cluster {
			continue
		}

		for _, a := range append(v.addressesOfNode(n.Name), n.SecondaryIPs...) {
			shared[a] = shared[a] || (others[a].Address.IsValid() && others[a] != node)
			others[a] = node
		}
	}

	// Nodes behind one NAT share an ExternalIP.
	maps.DeleteFunc(others, func(a netip.Addr, _ datapath.AskedNode) bool { return shared[a] || !a.IsValid() })
	maps.Copy(others, first)
	return others
}

// syncAskedNodes follows changes of the policies and the nodes. The previous agent's entries stay
// until the peers have been read.
func (e *enforcer) syncAskedNodes(v view) {
	var nodes map[netip.Addr]datapath.AskedNode
	if all, denyEgress := e.askedClusters(v); all || len(denyEgress) > 0 {
		nodes = v.askedNodes(all, denyEgress)
	}

	synced := e.allSynced()
	e.asks = nodes != nil || (!synced && e.kernel.maps.AsksNodes())
	if err := e.kernel.maps.PutAskedNodes(nodes, synced); err != nil {
		e.kernel.problems["asked nodes"] = "deny rules may miss pods at load balancer IPs: " + err.Error()
	}
}

// namesPod reports whether a pod's node would name it.
func (v view) namesPod(pod namedEnd) bool {
	n, known := get(v, v.Nodes, identity.Node{Cluster: pod.node.Cluster, Name: pod.node.Node})
	return known && answersQuestions(&n)
}

// asksAboutBackend reports whether nodes name a pod's backends to its node.
func (e *explainer) asksAboutBackend(pod namedEnd) bool {
	if pod.node.Cluster == e.cluster {
		return !e.cfg.Node.Chained && podDenials(e.snapshot.policies).Egress
	}

	n, _ := get(e.view, e.Nodes, identity.Node{Cluster: pod.node.Cluster, Name: pod.node.Node})
	return n.DeniesPods.Egress
}

// evaluateBehindNode applies a backend's ingress deny rules to the pod behind its client's address.
// It reports false if none denies that pod.
func (e *explainer) evaluateBehindNode(q sideQuestion, to namedEnd) (s api.PolicySide, denied bool) {
	entry, _, _ := strings.Cut(cmp.Or(q.Entry, q.Relay), "/")
	if to.Kind != policy.Pod || !podDenials(e.snapshot.policies).Ingress ||
		(entry == e.cluster && e.snapshot.primary == ciliumPrimary && !e.cfg.SharesCiliumPorts) {
		return s, false
	}

	// The proxy passes on no address, which a third cluster's identity needs.
	pod, err := e.locate(q.Behind, q.IPv6)
	if err != nil || (q.Client != "" && entry != e.cluster && entry != pod.Cluster) {
		pod.End = policy.End{Kind: policy.Stranger, Address: policy.Anywhere(to.Address).Addr()}
	}

	c := policy.Connection{From: pod.End, To: to.End, Protocol: policy.Protocols[q.Protocol], Port: q.Port}
	verdict, denied := policy.Denies(policy.Enforced(e.snapshot.policies), policy.Ingress, &c)
	s.Node = to.node.String()
	describe(&s, verdict)
	return s, denied
}
