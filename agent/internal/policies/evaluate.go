package policies

import (
	"errors"
	"net/netip"
	"slices"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb/routing/match"
	"causeway/observe/api"
	"causeway/policy"
)

// sideQuestion is about the policies of one end of one leg. Peers exchange it.
type sideQuestion struct {
	api.PolicyQuestion
	Direction policy.Direction `json:"direction"`
	// Proxied is set if the proxy of the client's node balances the connection.
	Proxied bool `json:"proxied,omitempty"`
	// Checked is set if a proxy has authenticated the client for the backend's Service.
	Checked bool `json:"checked,omitempty"`
	// Relay is the CLUSTER/NODE that has received the connection at a node port or
	// an external IP. NODE is empty if it may be any.
	Relay string `json:"relay,omitempty"`
	// Translated means that netfilter has translated the connection there, and Masqueraded that it
	// has given it that node's address too.
	Translated  bool `json:"translated,omitempty"`
	Masqueraded bool `json:"masqueraded,omitempty"`
	// Behind is the pod that has sent outside the tunnel, from the address of its node From, or
	// from its own if it is From too. Only deny rules apply to it.
	Behind string `json:"behind,omitempty"`
	// Client is the pod or node whose connection the proxy of the cluster Entry has received
	// at a node port or an external IP. From is then only an address.
	Client string `json:"client,omitempty"`
	// Entry is the cluster of that proxy or, for egress, of the node port or host port in
	// front of To. Only deny rules apply to such a backend.
	Entry string `json:"entry,omitempty"`
	// Unnamed means that the node with that port cannot tell which pod the backend is.
	Unnamed bool `json:"unnamed,omitempty"`
	// RealIP is set if the client connects to the real IP of a node that has an alias.
	RealIP bool `json:"realIP,omitempty"`

	// host is the name that the client connects to, and resolved holds all names
	// that it has resolved to the destination's address.
	host     string
	resolved []string
	// dialedPort is the port that goes with host, if Port may be a backend's by now.
	dialedPort uint16
	// origin is the client of a proxy that routes.
	origin match.Origin
	// outsideTunnel is set if the leg takes the nodes' own network, where no scope applies.
	outsideTunnel bool
}

// evaluate returns the verdict of this cluster's policies.
func (e *explainer) evaluate(q sideQuestion) (s api.PolicySide, err error) {
	from, errFrom := e.locate(q.From, q.IPv6)
	to, errTo := e.locate(q.To, q.IPv6)
	if err := errors.Join(errFrom, errTo); err != nil {
		return s, err
	}
	d := policy.Egress
	subject := &from
	peer := &to
	if q.Direction == policy.Ingress {
		d = policy.Ingress
		subject = &to
		peer = &from
	}
	if d == policy.Egress && q.Entry != "" {
		return e.evaluateBackend(q, from, to), nil
	}
	if why := e.scopeDenial(d, subject, peer, q.Relay); why != "" && !q.outsideTunnel {
		return api.PolicySide{Node: subject.node.String(), Why: why}, nil
	}
	if d == policy.Ingress && q.Behind != "" {
		if s, denied := e.evaluateBehindNode(q, to); denied {
			return s, nil
		}
		if q.Behind == q.From {
			from.End = policy.End{Kind: policy.World, Address: from.Address}
		}
	}
	if to.Kind == policy.World && e.gatewayAt(to, q.PolicyQuestion) != nil {
		to.Kind = policy.Gateway
		to.node.Cluster = e.cluster
	}
	e.resolveHostAddress(subject, subject)
	e.resolveHostAddress(peer, subject)
	if d == policy.Ingress && e.isMasqueraded(&from, &to) {
		if from, err = e.locate("node/"+from.node.String(), q.IPv6); err != nil {
			return s, err
		}
	}
	authenticated := e.authenticated(&from, &to)
	switch {
	case d == policy.Ingress && q.Translated:
		from = e.asTranslated(q, from, to)
		authenticated = false
	case d == policy.Ingress && q.Relay != "":
		authenticated = e.asRelayed(&from, &to, q.Relay) && authenticated
	case d == policy.Ingress && q.Client != "":
		from = e.asProxiedClient(q, from, to)
		authenticated = false
	case d == policy.Ingress && q.Proxied:
		from.Within = e.behindProxy(&from, to.Address)
	}
	if subject.Kind == policy.RemoteNode {
		subject.End = policy.Node(subject.node.Cluster, subject.node.Node, subject.Address)
	}
	if subject.Kind == policy.Pod || subject.Kind == policy.Host {
		s.Node = subject.node.String()
		switch {
		case from.name == to.name && (!q.Proxied || subject.Kind == policy.Host) && q.Relay == "":
			return api.PolicySide{Allowed: true, Why: "it always reaches itself"}, nil
		case peer.Kind == policy.RemoteNode && peer.node == subject.node:
			peer.Kind, peer.NodeAddresses = policy.Host, e.addressesOfNode(peer.node.Node)
		}
	}
	c := policy.Connection{
		From: from.End, To: to.End, Protocol: policy.Protocols[q.Protocol], Port: q.Port,
		Authenticated: authenticated, Said: q.l7Content(),
	}
	// These bypass the primary plugin within the cluster too.
	tunneled := q.Proxied || e.snapshot.auth.tunnels(&from, &to) ||
		(e.cfg.Node.Numbered() && d == policy.Ingress && from.Kind == policy.Gateway)
	c.Carried = tunneled || crossesClusters(subject, peer)
	decide := func(policies []*policy.Policy) api.PolicySide {
		if s.Node != "" && !tunneled && e.snapshot.primary.decides(policies, d, subject, peer) {
			return api.PolicySide{Allowed: true, Why: "in chained mode this is left to the primary CNI plugin"}
		}
		return e.decide(s, policies, d, c, q.resolved)
	}
	enforced := decide(policy.Enforced(e.snapshot.policies))
	if enforced.Allowed && d == policy.Ingress && !q.Checked {
		if verdict, refused := policy.Refuses(e.snapshot.policies, &c); refused {
			enforced = api.PolicySide{Node: s.Node}
			describe(&enforced, verdict)
		}
	}
	if audited := decide(e.snapshot.policies); enforced.Allowed && !audited.Allowed {
		enforced.Audit = audited.Why
	}
	// A peer must not learn the addresses of a third cluster.
	if enforced.Node != "" && (e.peer == "" || e.peer == peer.node.Cluster) {
		if miss := realIPMiss(e.view, policy.Enforced(e.snapshot.policies), d, c, peer); miss != "" {
			enforced.Nearly = append([]string{miss}, enforced.Nearly...)
		}
	}
	if mode := e.snapshot.mode; enforced.Node != "" && !mode.IsDefault() {
		enforced.Mode = mode.Describe()
	}
	return enforced, nil
}

// bypassesTunnel reports whether a pod's connection to a node takes the network: only
// the primary addresses of other nodes are reached through the tunnel.
func bypassesTunnel(from, to *namedEnd) bool {
	secondary := to.Kind == policy.RemoteNode && to.identity == identity.Unknown
	return secondary && from.Kind == policy.Pod && from.node != to.node
}

// isMasqueraded reports whether such a connection arrives from the pod's node.
func (p *Policies) isMasqueraded(from, to *namedEnd) bool {
	return bypassesTunnel(from, to) && p.cfg.Masquerades != nil && p.cfg.Masquerades(to.Address)
}

// keepsOwnIP reports whether it arrives from the pod's own IP.
func (p *Policies) keepsOwnIP(from, to *namedEnd) bool {
	return bypassesTunnel(from, to) && p.cfg.Masquerades != nil && !p.cfg.Masquerades(to.Address)
}

func (v view) isAliased(p *namedEnd) bool {
	peer, _ := get(v, v.Peers, table.Peer{Name: p.Cluster})
	return slices.ContainsFunc(peer.Aliases, func(a identity.Alias) bool {
		return a.Local != a.Real && a.Local.Contains(p.Address)
	})
}

// behindProxy returns the range in which a backend can place the client of a
// Service's proxy. For a pod, that is its node's pod CIDR.
func (v view) behindProxy(from *namedEnd, backend netip.Addr) netip.Prefix {
	node, _ := get(v, v.Nodes, identity.Node{Cluster: from.node.Cluster, Name: from.node.Node})
	for _, cidr := range node.PodCIDRs {
		if from.Kind == policy.Pod && !node.Numbered() && cidr.Addr().Is6() == backend.Is6() {
			return cidr
		}
	}
	return policy.Anywhere(backend)
}

// decide fills in a side's verdict. As in the kernel, a name that the client has
// not resolved yet counts only if it can resolve it through the proxy.
func (v view) decide(
	s api.PolicySide, policies []*policy.Policy, d policy.Direction, c policy.Connection, resolved []string,
) api.PolicySide {
	requested := c.To.Names
	if d == policy.Egress && len(requested) == 0 {
		c.To.Names = resolved
	}
	verdict := policy.Decide(policies, d, &c)
	if verdict.Allowed && d == policy.Egress && len(requested) > 0 &&
		!v.resolvesThroughProxy(policies, c.From, requested[0]) {
		c.To.Names = nil
		verdict = policy.Decide(policies, d, &c)
		if !verdict.Allowed {
			s.Nearly = []string{"toFQDNs matches " + requested[0] +
				", but no rules.dns allows the query, so its addresses are never learned"}
		}
	}
	describe(&s, verdict)
	s.Nearly = append(s.Nearly, hostPortMiss(policies, d, c, verdict)...)
	s.Nearly = append(s.Nearly, claimNotes(policies, d, c, verdict)...)
	return s
}

func describe(s *api.PolicySide, v policy.Verdict) {
	s.Allowed, s.Why = v.Allowed, v.String()
	if len(v.By) > 0 {
		s.Policy = v.By[0].Policy.String()
		s.Rule = v.By[0].Name
	} else if len(v.Isolating) > 0 {
		s.Policy = v.Isolating[0].String()
	}
	for _, miss := range v.Near {
		s.Nearly = append(s.Nearly, miss.String())
	}
}
