package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

// These functions follow the connections that kube-proxy and portmap translate in chained mode.
// They mirror datapath/bpf/lib/policy_origins.h.

// mappedHostPorts returns the host ports of this node's pods, which portmap serves.
func (p *Policies) mappedHostPorts() (all []hostPort) {
	pods, _ := p.cfg.RunningPods()
	own := p.hostAddresses()
	for _, pod := range pods {
		for _, port := range pod.HostPorts {
			for _, at := range own {
				serves := !port.Address.IsValid() || port.Address == at ||
					(port.Address.IsUnspecified() && port.Address.Is6() == at.Is6())
				i := slices.IndexFunc(pod.Addresses, func(a netip.Addr) bool { return a.Is6() == at.Is6() })
				if serves && i >= 0 {
					target := netip.AddrPortFrom(pod.Addresses[i], port.Target)
					all = append(all, hostPort{netip.AddrPortFrom(at, port.Port), port.Protocol, target})
				}
			}
		}
	}

	slices.SortFunc(all, func(a, b hostPort) int { return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Protocol, b.Protocol)) })
	return all[:min(len(all), maxHostPorts)]
}

// bypassesCilium reports whether Causeway serves a client at a node's port in Cilium's place.
// It mirrors datapath/bpf/lib/cilium_ports.h.
func (e *explainer) bypassesCilium(from, at namedEnd) bool {
	return e.cfg.SharesCiliumPorts && at.Kind == policy.RemoteNode && from.Kind == policy.Pod && from.Cluster != e.cluster
}

// preferPods returns the backends that such a client gets: only the pods, if there are any.
func (v view) preferPods(targets []netip.AddrPort) []netip.AddrPort {
	isOther := func(t netip.AddrPort) bool { return v.endAt(t.Addr()).Kind != policy.Pod }
	if pods := slices.DeleteFunc(slices.Clone(targets), isOther); len(pods) > 0 {
		return pods
	}
	return targets
}

// kubeProxyPort returns the Service port that kube-proxy serves at a node port or an external IP.
func (e *explainer) kubeProxyPort(at namedEnd, q api.PolicyQuestion) (_ *lb.Service, _ lb.ServicePort, found bool) {
	ofNode := at.Kind == policy.RemoteNode && at.node.Cluster == e.cluster
	if !e.cfg.Node.Chained || (!ofNode && at.Kind != policy.World) {
		return nil, lb.ServicePort{}, false
	}

	for s := range withPrefix(e.view, e.Services, "") {
		i := slices.IndexFunc(s.Ports, func(p lb.ServicePort) bool {
			matches := (ofNode && p.NodePort == q.Port) || (p.Port == q.Port && slices.Contains(s.ExternalIPs, at.Address))
			return matches && string(p.Protocol) == q.Protocol
		})
		if i >= 0 && s.Cluster == e.cluster && !strings.HasPrefix(s.Name.Name, hostPortPrefix) {
			return s, s.Ports[i], true
		}
	}
	return nil, lb.ServicePort{}, false
}

// toKubeProxy follows a connection to such a port.
func (e *explainer) toKubeProxy(tr trace, s *lb.Service, port lb.ServicePort, to, owner namedEnd) ([]trace, error) {
	tr, err := e.received(tr, to, owner)
	if err != nil {
		return nil, err
	}

	// A pod's own node serves an external IP.
	node, _ := e.receiver(owner)
	if owner.Kind == policy.World && tr.from.node.Cluster == e.cluster {
		node = tr.from.node.Node
	}
	keepsSource := s.ExternalLocal && tr.from.node != identity.NodeName{Cluster: e.cluster, Node: node}
	tr.leg.Relay = e.cluster + "/" + node
	tr.leg.Translated = true
	tr.leg.Masqueraded = !s.ExternalLocal

	var targets []netip.AddrPort
	for _, b := range e.BackendsFrom(e.read, e.cluster, s.Name) {
		for _, p := range b.Ports {
			eligible := !keepsSource || node == "" || b.Node == node
			if eligible && p.Name == port.Name && p.Protocol == port.Protocol && b.Address.Is6() == to.Address.Is6() {
				targets = append(targets, netip.AddrPortFrom(b.Address, p.Port))
			}
		}
	}
	return e.toBackends(tr.withStep("kube-proxy balances it for %s", s.Name), s.Name, targets)
}

// asTranslated rewrites a client to what its backend's policies see. The result's node is the
// one whose address the connection has.
func (e *explainer) asTranslated(q sideQuestion, from, to namedEnd) namedEnd {
	denies := e.snapshot.primary.deniesClients(e.snapshot.policies, &to.End)
	seen := e.translatedSource(q, from, to, denies)
	source := seen.End

	switch {
	case from.Kind != policy.Pod:
		if denies && source.Kind == policy.RemoteNode && from.node.Cluster != e.cluster && from.Address.Is4() {
			seen.End = policy.End{Kind: policy.World, Address: from.Address, Claimed: true, External: &source}
		}
		return seen
	case source.Kind == policy.Pod || (from.Cluster == e.cluster && !denies):
		return seen
	}

	direct := policy.Connection{From: from.End, To: to.End, Protocol: policy.Protocols[q.Protocol], Port: q.Port}
	if from.Cluster == e.cluster && policy.Decide(policy.Enforced(e.snapshot.policies), policy.Ingress, &direct).Allowed {
		return from
	}
	seen.End = from.End
	seen.Within = policy.Anywhere(to.Address)
	seen.External = &source
	return seen
}

// translatedSource returns the client that a translated connection's source address shows.
// With located, a masqueraded external client keeps its own.
func (e *explainer) translatedSource(q sideQuestion, from, to namedEnd, located bool) namedEnd {
	_, relay, _ := strings.Cut(q.Relay, "/")
	own := from.node.Cluster == e.cluster
	atNode := func(node string) namedEnd {
		end, _ := e.locate("node/"+e.cluster+"/"+node, q.IPv6) // The node exists, since it has relayed the connection.
		end.name = from.name
		return end
	}

	external := from
	external.End = policy.End{Kind: policy.World, Address: from.Address}
	if from.Kind == policy.Pod {
		external.End = *e.externalClient(&from)
	}

	switch {
	case q.Masqueraded && relay != "" && relay != to.node.Node:
		return atNode(relay)
	case q.Masqueraded:
		if own || !located || from.Address.Is6() {
			external.Within = policy.Anywhere(to.Address)
		}
		external.node = to.node
		return external
	case !own:
		return external
	case from.Kind == policy.Pod && from.node != to.node && !e.cfg.Node.Numbered():
		return atNode(from.node.Node) // Most plugins masquerade what a pod sends to a node's IP.
	}
	return from
}
