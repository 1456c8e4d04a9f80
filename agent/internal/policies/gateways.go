package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/observe/api"
	"causeway/policy"
)

// gatewayName, optionally followed by "/CLUSTER", names a cluster's gateway
// proxies. Unlike "ingress", it cannot be a pod's name.
const gatewayName = "reserved:ingress"

// gateway returns a cluster's gateway proxy as a client. Its address is that of
// this node's proxy or, in another cluster, of any node's.
func (v view) gateway(cluster string, ipv6 bool) namedEnd {
	p := namedEnd{
		Kind: policy.Gateway, name: gatewayName + "/" + cluster,
		node: identity.NodeName{Cluster: cluster}, identity: identity.Ingress,
	}
	for n := range withPrefix(v, v.Nodes, cluster+"/") {
		for _, a := range n.PodSides() {
			if a.Is6() == ipv6 && (n.Local || !p.Address.IsValid()) {
				p.Address = a
			}
		}
	}
	return p
}

// gatewayAt returns the Gateway whose proxy takes a connection, or nil.
func (v view) gatewayAt(to namedEnd, q api.PolicyQuestion) *routing.Gateway {
	ofNode := to.Kind == policy.RemoteNode && to.node.Cluster == v.cluster
	if q.Protocol != string(l4.TCP) || (to.Kind != policy.World && !ofNode) {
		return nil
	}
	for row := range v.Gateways.All(v.read) {
		g := row.Object
		hasAddress := slices.Contains(g.Addresses, to.Address) && (ofNode || !slices.Contains(g.NodeIPs, to.Address))
		if slices.ContainsFunc(g.Ports, func(p routing.Port) bool {
			return p.Protocol == l4.TCP && ((p.Number == q.Port && (hasAddress || (ofNode && g.OnNodes))) ||
				(ofNode && p.NodePort != 0 && p.NodePort == q.Port))
		}) {
			return g
		}
	}
	return nil
}

// toGateway follows a connection to a Gateway, and on from its proxy. owner is
// the node that has the address, if one does.
func (e *explainer) toGateway(tr trace, g *routing.Gateway, to, owner namedEnd) []trace {
	port := tr.port
	nodes := e.gatewayNodes(tr.from, owner, tr.leg.IPv6)
	if tr.from.Kind == policy.RemoteNode && len(nodes) == 1 && nodes[0].node == tr.from.node {
		to = tr.from // The packets stay on the node.
	}
	tr = tr.withEgress(to, port).withStep("%s proxies it", g.ID)
	if from, err := e.asReceived(tr.from, owner); err == nil {
		tr.from = from
	}
	for _, node := range nodes {
		tr = tr.withIngress(node, port)
	}
	if node, masqueraded := e.asServerSees(tr.from, owner); masqueraded {
		tr.from = node
	}
	if len(g.SourceRanges) > 0 && !slices.Contains(g.ClusterIPs, owner.Address) &&
		!routing.Contains(g.SourceRanges, tr.from.Address) {
		return []trace{tr.rejectedBy("%s is not in the source ranges of %s", tr.from.Address, g.ID)}
	}
	tr = tr.forwarding(owner.Address)
	if len(nodes) > 0 {
		tr.gatewayNode = &nodes[0]
	}
	tr.gatewayClient, tr.from = tr.from, e.gateway(e.cluster, tr.leg.IPv6)
	tr.egressChecked = !e.snapshot.selectsGateways()
	at, _ := e.routes().Frontend(netip.AddrPortFrom(owner.Address, port))
	return e.byListener(tr, at.Port)
}

// asServerSees returns the node whose IP a peer's pod has for the servers at a node's IPv4 address.
func (e *explainer) asServerSees(from, at namedEnd) (node namedEnd, masqueraded bool) {
	if from.Kind != policy.Pod || from.Cluster == e.cluster || at.Kind != policy.RemoteNode {
		return node, false
	}

	theirs, _ := get(e.view, e.Nodes, identity.Node{Cluster: from.node.Cluster, Name: from.node.Node})
	if !at.Address.Is4() || !theirs.Address.Is4() || theirs.AddressAliased {
		return node, false
	}

	node, err := e.locate("node/"+from.node.String(), false)
	return node, err == nil
}

// gatewayNodes returns the nodes whose gateway proxy a client may reach.
func (e *explainer) gatewayNodes(from, owner namedEnd, ipv6 bool) (nodes []namedEnd) {
	if owner.Kind == policy.RemoteNode {
		return []namedEnd{owner}
	}
	name, known := e.receiver(owner)
	if from.node.Cluster == e.cluster && from.node.Node != "" {
		name = from.node.Node
		known = true // Every node serves a virtual IP.
	}
	for n := range withPrefix(e.view, e.Nodes, e.cluster+"/") {
		if (known && n.Name != name) || len(nodes) == maxBackends {
			continue
		}
		if node, err := e.locate("node/"+n.Cluster+"/"+n.Name, ipv6); err == nil {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// byListener traces a client's traffic to a Gateway's port.
func (e *explainer) byListener(tr trace, at match.Port) []trace {
	q := &tr.leg
	x := e.routes()
	host, _ := match.Hostname([]byte(cmp.Or(q.ServerName, string(q.request().Host()), q.host)))
	if len(host) == 0 {
		return e.byEveryRule(e.withGatewayIngress(tr, at.Number), lb.IPv4, e.listenersAt(at))
	}
	l := x.Listener(at, host)
	switch {
	case l == nil:
		return []trace{tr.withStep("no listener of port %d has the name %s", at.Number, host)}
	case l.Protocol == routing.HTTP && q.ServerName != "":
		return []trace{tr.withStep("listener %s does not accept TLS", l.Name)}
	case l.Passthrough:
		q.ServerName = string(host)
	case l.Protocol != routing.TCP:
		q.ServerName = ""
		q.origin.HTTPS = l.Protocol != routing.HTTP
	}
	isStream := l.Protocol == routing.TCP || l.Protocol == routing.TLS
	if !isStream && q.Request != "" {
		q.forwardAtEdge(x.Gateway(at.Gateway), l)
	}
	tr = e.withGatewayIngress(tr, at.Number)
	if tr, admitted := tr.pastSources(l.Key.Of, l.Filters); !admitted {
		return []trace{tr}
	}
	if isStream {
		return e.byStreamRule(tr, x.FindStream(l, host))
	}
	if q.Request == "" {
		return e.byEveryRule(tr, lb.IPv4, func(p routing.Parent) bool {
			return p.Listener == l.Key && (len(p.Hostnames) == 0 || hasHostname(p.Hostnames, string(host)))
		})
	}
	r, err := q.parse()
	var found match.Result
	r.Plain = !q.origin.HTTPS
	if err == nil {
		found, err = x.Find(l, &r)
	}
	return e.byResult(tr, lb.IPv4, &r, found, err)
}

func (e *explainer) byStreamRule(tr trace, rule *match.Rule) (all []trace) {
	if rule != nil && rule.Closed == nil {
		for _, b := range rule.Backends {
			if serves(b) {
				all = append(all, e.toRouteBackend(tr, lb.IPv4, rule.Route.ID, b)...)
			}
		}
	}
	if len(all) == 0 {
		return []trace{tr.withStep("no route has a backend")}
	}
	return all
}

// listenersAt selects the parents that are listeners of a Gateway's port.
func (v view) listenersAt(at match.Port) func(routing.Parent) bool {
	keys := map[routing.ListenerKey]bool{}
	for row := range v.GatewayListeners.All(v.read) {
		for _, l := range row.Object.Listeners {
			if row.Object.Gateway == at.Gateway && l.Port == at.Number && l.Protocol != routing.UDP {
				keys[routing.ListenerKey{Of: row.Object.ID, Name: l.Name}] = true
			}
		}
	}
	return func(p routing.Parent) bool { return keys[p.Listener] }
}

// hasHostname reports whether name matches one of hostnames, which may be
// wildcards such as "*.SUFFIX".
func hasHostname(hostnames []string, name string) bool {
	return slices.ContainsFunc(hostnames, func(h string) bool {
		suffix, wildcard := strings.CutPrefix(h, "*")
		return h == name || (wildcard && strings.HasSuffix(name, suffix))
	})
}

// gatewaysServing returns an external address of each Gateway that has a route
// for a name, which then probably resolves to it.
func (v view) gatewaysServing(name string, q api.PolicyQuestion) (all []netip.Addr) {
	for row := range v.Gateways.All(v.read) {
		g := row.Object
		i := slices.IndexFunc(g.Addresses, func(a netip.Addr) bool {
			return a.Is6() == q.IPv6 && !slices.Contains(g.ClusterIPs, a)
		})
		if i < 0 || q.Protocol != string(l4.TCP) {
			continue
		}
		attached := v.listenersAt(match.Port{Gateway: g.ID, Number: q.Port})
		for route := range v.GatewayRoutes.All(v.read) {
			inRule := slices.ContainsFunc(route.Object.Rules, func(r routing.Rule) bool {
				return hasHostname([]string{r.Host}, name)
			})
			if slices.ContainsFunc(route.Object.Parents, func(p routing.Parent) bool {
				return attached(p) && (inRule || hasHostname(p.Hostnames, name))
			}) {
				all = append(all, g.Addresses[i])
				break
			}
		}
	}
	return all
}
