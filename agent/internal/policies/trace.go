package policies

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
	"causeway/policy"
)

// trace is one path that a connection may take. Each step returns a copy, so
// that it can branch at a Service or a route.
type trace struct {
	// leg is the current leg, with the content as it has been rewritten so far,
	// and from is its client.
	leg  sideQuestion
	from namedEnd
	// dialed is the Service that the client has connected to, if any.
	dialed lb.Name
	// gatewayNode runs the gateway proxy, if that is the client.
	gatewayNode *namedEnd
	// gatewayClient has connected to that proxy.
	gatewayClient namedEnd
	// egressChecked is set once the client's egress is among the checks.
	egressChecked bool
	// behindPort is set if the client's egress deny rules apply to the backend too. It has
	// the client as From, and the fields Entry and Unnamed.
	behindPort *check
	checks     []check
	// oneOf holds egress checks, of which one must allow the connection too.
	oneOf []check
	// rejected is why something other than a policy rejects the connection.
	rejected string

	// to and port are where it ends. The other fields are as in [api.PolicyAnswer].
	to      string
	port    uint16
	via     []string
	askNode string
}

// check is one evaluation of a subject's policies.
type check struct {
	subject namedEnd
	sideQuestion
	// decided is the verdict, if it is known already.
	decided *api.PolicySide
}

// maxBackends limits the backends of a Service, the addresses of a name and the
// nodes of a load balancer that are explained, and maxTraces all together.
const maxBackends, maxTraces = 16, 256

func (tr trace) withStep(format string, args ...any) trace {
	tr.via = append(slices.Clip(tr.via), fmt.Sprintf(format, args...))
	return tr
}

func (tr trace) newCheck(d policy.Direction, to namedEnd, port uint16) check {
	c := check{subject: tr.from, sideQuestion: tr.leg}
	if d == policy.Ingress {
		c.subject = to
	}
	c.Direction = d
	c.From = tr.from.name
	c.To = to.name
	c.Port = port
	return c
}

// withEgress adds the client's egress, which applies only to the first leg.
func (tr trace) withEgress(to namedEnd, port uint16) trace {
	if !tr.egressChecked {
		tr.egressChecked, tr.checks = true, append(slices.Clip(tr.checks), tr.newCheck(policy.Egress, to, port))
	}
	return tr
}

func (tr trace) withIngress(to namedEnd, port uint16) trace {
	tr.checks = append(slices.Clip(tr.checks), tr.newCheck(policy.Ingress, to, port))
	return tr
}

func (tr trace) deliveredTo(to namedEnd, port uint16) trace {
	if tr.behindPort != nil && (to.Kind == policy.Pod || tr.behindPort.Unnamed) {
		c := *tr.behindPort
		c.To = to.name
		c.Port = port
		tr.checks = append(slices.Clip(tr.checks), c)
	}
	return tr.withEgress(to, port).withIngress(to, port).endingAt(to.name, port)
}

func (tr trace) endingAt(to string, port uint16) trace {
	tr.to = to
	tr.port = port
	return tr
}

func (tr trace) rejectedBy(format string, args ...any) trace {
	tr.rejected = fmt.Sprintf(format, args...)
	return tr
}

// traces returns the paths of the connection that a question describes.
//
// With routes, the backends are those of the rule that matches the request, which is evaluated
// as that rule rewrites it. Without a request, all routes' backends count. A redirect or 404
// of the proxy is allowed. The Host defaults to the server name and then to the destination,
// with the port unless that is the default.
//
// A resolved name is allowed by another name's rule at the same IP. An unresolved one matches
// toFQDNs only if a DNS rule allows the query, and a Gateway with a route for it gets a second
// trace. Without a peer's state, its pods may be taken for external addresses.
func (e *explainer) traces(q api.PolicyQuestion, from namedEnd) ([]trace, error) {
	tr := trace{leg: sideQuestion{PolicyQuestion: q}, from: from, to: q.To, port: q.Port}
	if service, host, ok := e.serviceNamed(q.To); ok {
		if f := e.frontend(q, service, host == ""); f != nil {
			return e.toFrontend(tr, f)
		}
		targets, err := e.directTargets(service, host, q)
		if err != nil {
			return nil, err
		}
		return e.toBackends(tr, service, targets)
	}
	to, err := e.locate(q.To, q.IPv6)
	switch {
	case err != nil:
		return nil, err
	case len(to.Names) > 0:
		return e.toName(tr, to)
	}
	return e.toAddress(tr, to)
}

// toAddress follows a connection to an address, which may be a frontend.
func (e *explainer) toAddress(tr trace, to namedEnd) ([]trace, error) {
	q := tr.leg.PolicyQuestion
	tr = tr.endingAt(to.name, q.Port)
	tr, to, err := e.towardPeerNode(tr, to)
	if err != nil {
		return nil, err
	}

	owner := to
	e.resolveHostAddress(&owner, &owner)
	g := e.gatewayAt(owner, q)
	f := e.frontendAt(owner, tr.from, q)
	if f != nil && f.Outside && f.PolicyOnly && (f.Routed || !e.bypassesCilium(tr.from, owner)) {
		f = nil
	}
	pod, isHostPort := e.hostPortAt(owner, q)
	service, port, isProxied := e.kubeProxyPort(owner, q)
	if ended, err := e.stopsAtNode(tr, to, g != nil || f != nil || isHostPort || isProxied); ended != nil || err != nil {
		return ended, err
	}
	if g != nil {
		return e.toGateway(tr, g, to, owner), nil
	}
	if f != nil && f.Outside {
		return e.fromOutside(tr, f, to, owner)
	} else if f != nil {
		return e.toFrontend(tr, f)
	}
	if isHostPort {
		return e.toHostPort(tr, pod, to, owner)
	}
	if isProxied {
		return e.toKubeProxy(tr, service, port, to, owner)
	}
	if to.Kind == policy.World {
		if tr, err = e.withResolvedNames(tr, to.Address); err != nil {
			return nil, err
		}
	}
	return []trace{tr.deliveredTo(to, q.Port)}, nil
}

// toFrontend follows a connection that the client's own node balances.
func (e *explainer) toFrontend(tr trace, f *lb.Frontend) ([]trace, error) {
	f = e.proxiedAt(f)
	tr.leg.Proxied = f.L7 && !f.Draining
	tr.leg.Checked = tr.leg.Proxied && e.authenticates(routing.ServicePort{Service: f.ServicePort.Service, Port: f.ServicePort.Port})
	tr.dialed = f.ServicePort.Service
	targets := e.inScope(tr.from, e.targets(f.ServicePort, tr.from.node.Node))
	foreign := tr.from.node.Cluster != "" && tr.from.node.Cluster != e.cluster
	if foreign && tr.from.node.Node != "" {
		tr.askNode = tr.from.node.String() // Its own cluster's Service and routes apply.
	}
	if f.Routed && !foreign {
		return e.byMeshRoutes(tr, f, targets)
	}
	return e.toBackends(tr, f.ServicePort.Service, targets)
}

// received follows a connection to the node that translates it.
func (e *explainer) received(tr trace, to, owner namedEnd) (trace, error) {
	tr = tr.withEgress(to, tr.port)
	var err error
	client := tr.from
	if tr.from, err = e.asReceived(client, owner); err != nil {
		return tr, err
	}

	source := "the IP of " + tr.from.name
	if tr.from.Kind == policy.Pod {
		source = "its own IP"
	}

	switch {
	case tr.from.Kind == policy.Pod && !e.keepsOwnIP(&client, &owner):
		c := tr.newCheck(policy.Egress, to, tr.port)
		c.Entry, tr.behindPort = e.cluster, &c
	case client.Kind == policy.Pod && e.namesPod(client):
		if e.asksAboutBackend(client) {
			c := tr.newCheck(policy.Egress, to, tr.port)
			c.subject = client
			c.From = client.name
			c.Entry = e.cluster
			tr.behindPort = &c
		}
		tr.leg.Behind = client.name
		tr = tr.withStep("it bypasses the tunnel, so it arrives as an external client with %s, "+
			"and rules that select the pod can only deny it", source)
	case client.Kind == policy.Pod:
		tr = tr.withStep("it bypasses the tunnel, so it arrives as an external client with %s, "+
			"and rules that select the pod do not apply", source)
	}
	return tr, nil
}

// fromOutside follows a connection that the node which receives it balances.
// It checks egress to the address, egress deny rules for each backend, the source ranges, the
// traffic policy, and each backend's ingress for the client that it sees. At a Gateway the
// host firewall applies too: that of up to maxBackends nodes, if the receiver is unknown.
func (e *explainer) fromOutside(tr trace, f *lb.Frontend, to, owner namedEnd) ([]trace, error) {
	service := f.ServicePort.Service
	tr, err := e.received(tr, to, owner)
	if err != nil {
		return nil, err
	}
	ranges, _ := f.Sources.Ranges() // An invalid list admits nobody.
	if f.Sources != "" && tr.from.Kind != policy.Pod && !routing.Contains(ranges, tr.from.Address) {
		return []trace{tr.rejectedBy("%s is not in the source ranges of %s", tr.from.Address, service)}, nil
	}
	node, known := e.receiver(owner)
	tr.leg.Relay = e.cluster + "/" + node
	if known {
		tr = tr.withStep("node %s balances it for %s", node, service)
	}
	targets := e.inScope(tr.from, e.targets(f.ServicePort, node))
	if f.L7Target.IsValid() {
		// The proxy hides the client's address.
		tr.leg.Client = tr.from.name
		tr.leg.Entry = e.cluster
		if tr.behindPort != nil {
			proxied := e.proxiedAt(f)
			tr.behindPort.Unnamed = !e.namesProxiedBackend(proxied, e.targets(proxied.ServicePort, node))
		}
		tr.from = namedEnd{Kind: policy.World, Address: tr.from.Address, name: tr.from.Address.String()}
		tr.leg.Relay = ""
		return e.toFrontend(tr, f)
	}
	if len(targets) == 0 && f.ServicePort.NodeLocal && known {
		return []trace{tr.rejectedBy("%s has externalTrafficPolicy Local, and no backend on node %s",
			service, node)}, nil
	}
	if f.Delegates && known && !e.bypassesCilium(tr.from, owner) {
		return e.delegated(tr, service, targets)
	}
	if f.Delegates && known {
		targets = e.preferPods(targets)
	}
	return e.toBackends(tr, service, targets)
}

// delegated follows a connection that kube-proxy takes over, and masquerades, if
// the chosen backend is in this cluster.
// It assumes that the backend sees the receiving node, although it sees world if kube-proxy
// masquerades to another address, such as that of Calico's tunnel interface.
func (e *explainer) delegated(tr trace, service lb.Name, targets []netip.AddrPort) ([]trace, error) {
	all, err := e.toBackends(tr, service, targets)
	if err != nil {
		return nil, err
	}
	local := tr.withStep("kube-proxy forwards it from the node's address")
	local.leg.Translated = true
	local.leg.Masqueraded = true
	for i, b := range e.distinctBackends(targets) {
		if b.Cluster == e.cluster {
			all[i] = local.deliveredTo(b.namedEnd, b.port)
		}
	}
	return all, nil
}

// asReceived returns a client as a node sees it at one of its addresses or at a
// virtual IP. Outside the tunnel, a pod has the address of its node.
func (e *explainer) asReceived(from, at namedEnd) (namedEnd, error) {
	viaUnderlay := at.Kind == policy.World && from.Kind == policy.Pod && from.Cluster != e.cluster
	if viaUnderlay || e.isMasqueraded(&from, &at) {
		return e.locate("node/"+from.node.String(), at.Address.Is6())
	}
	return from, nil
}

// receiver returns the node that external traffic to an address arrives at. That
// is unknown behind another load balancer.
func (e *explainer) receiver(at namedEnd) (node string, known bool) {
	if at.Kind == policy.RemoteNode {
		return at.node.Node, true
	}
	if e.cfg.Announcer != nil {
		node = e.cfg.Announcer(at.Address)
	}
	return node, node != ""
}

// toBackends returns one trace for each distinct backend.
func (e *explainer) toBackends(tr trace, service lb.Name, targets []netip.AddrPort) (all []trace, err error) {
	for _, b := range e.distinctBackends(targets) {
		all = append(all, tr.deliveredTo(b.namedEnd, b.port))
	}
	if len(all) == 0 {
		return nil, api.Missing("service %[1]s has no backend; see clustermesh troubleshoot service/%[1]s",
			shownName(e.view, service))
	}
	return all, nil
}

type backend struct {
	namedEnd
	port uint16
}

// distinctBackends returns one target of each identity and port.
func (v view) distinctBackends(targets []netip.AddrPort) (all []backend) {
	for _, t := range targets {
		b := backend{v.endAt(t.Addr()), t.Port()}
		same := func(other backend) bool {
			return b.Kind == policy.Pod && other.identity == b.identity && other.port == b.port
		}
		if len(all) < maxBackends && !slices.ContainsFunc(all, same) {
			all = append(all, b)
		}
	}
	return all
}

// targets returns a port's backends as a node balances them, or any node if its
// name is empty. The table has those of a node-local port only for this node.
func (v view) targets(key lb.PortKey, node string) (all []netip.AddrPort) {
	if !key.NodeLocal || node == v.node {
		for t := range v.EachTargetOf(v.read, key.Service) {
			if t.Port == key {
				all = append(all, netip.AddrPortFrom(t.Address, t.Number))
			}
		}
		return all
	}
	s, _ := get(v, v.Services, lb.Service{Cluster: v.cluster, Name: key.Service})
	i := slices.IndexFunc(s.Ports, func(p lb.ServicePort) bool {
		return p.Protocol == key.Protocol && cmp.Or(p.Name, fmt.Sprint(p.Port)) == key.Port
	})
	for _, b := range v.BackendsFrom(v.read, v.cluster, key.Service) {
		for _, p := range b.Ports {
			if i >= 0 && p.Name == s.Ports[i].Name && p.Protocol == key.Protocol &&
				lb.FamilyOf(b.Address) == key.Family && cmp.Or(node, b.Node) == b.Node {
				all = append(all, netip.AddrPortFrom(b.Address, p.Port))
			}
		}
	}
	return all
}

func (v view) self() identity.NodeName { return identity.NodeName{Cluster: v.cluster, Node: v.node} }
