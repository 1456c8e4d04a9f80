package policies

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"causeway/agent/api"
	"causeway/identity"
	"causeway/internal/routing"
	"causeway/lb"
	"causeway/policy"
)

// way is one course that a connection may take. Each step returns a copy, so
// that it can branch at a Service or a route.
type way struct {
	// leg is the current leg, with the content as it has been rewritten so far,
	// and from is its client.
	leg  sideQuestion
	from place
	// gatewayNode runs the gateway proxy, if that is the client.
	gatewayNode *place
	// sent is set once the client's egress is among the checks.
	sent   bool
	checks []check
	// oneOf holds egress checks, of which one must allow the connection too.
	oneOf []check
	// rejected is why something other than a policy rejects the connection.
	rejected string

	// to and port are where it ends. The rest is as in [api.PolicyAnswer].
	to      string
	port    uint16
	via     []string
	askNode string
}

// check is one evaluation of a subject's policies.
type check struct {
	subject place
	sideQuestion
}

// mostBackends limits the backends of a Service, the addresses of a name and the
// nodes of a load balancer that are explained, and mostWays all together.
const mostBackends, mostWays = 16, 256

func (w way) through(format string, args ...any) way {
	w.via = append(slices.Clip(w.via), fmt.Sprintf(format, args...))
	return w
}

func (w way) checkOf(d policy.Direction, to place, port uint16) check {
	c := check{w.from, w.leg}
	if d == policy.Ingress {
		c.subject = to
	}
	c.Direction, c.From, c.To, c.Port = d, w.from.name, to.name, port
	return c
}

// leaving adds the client's egress, which applies only to the first leg.
func (w way) leaving(to place, port uint16) way {
	if !w.sent {
		w.sent, w.checks = true, append(slices.Clip(w.checks), w.checkOf(policy.Egress, to, port))
	}
	return w
}

func (w way) entering(to place, port uint16) way {
	w.checks = append(slices.Clip(w.checks), w.checkOf(policy.Ingress, to, port))
	return w
}

func (w way) arriving(to place, port uint16) way {
	return w.leaving(to, port).entering(to, port).ending(to.name, port)
}

func (w way) ending(to string, port uint16) way {
	w.to, w.port = to, port
	return w
}

func (w way) rejecting(format string, args ...any) way {
	w.rejected = fmt.Sprintf(format, args...)
	return w
}

// ways returns the courses of the connection that a question describes.
func (e *explainer) ways(q api.PolicyQuestion, from place) ([]way, error) {
	w := way{leg: sideQuestion{PolicyQuestion: q}, from: from, to: q.To, port: q.Port}
	if service, host, ok := e.serviceNamed(q.To); ok {
		if f := e.frontend(q, service, host == ""); f != nil {
			return e.toFrontend(w, f)
		}
		targets, err := e.directTargets(service, host, q)
		if err != nil {
			return nil, err
		}
		return e.toBackends(w, service, targets)
	}
	to, err := e.locate(q.To, q.IPv6)
	switch {
	case err != nil:
		return nil, err
	case len(to.Names) > 0:
		return e.toName(w, to)
	}
	return e.toAddress(w, to)
}

// toAddress follows a connection to a place, which may be a frontend.
func (e *explainer) toAddress(w way, to place) ([]way, error) {
	q := w.leg.PolicyQuestion
	w = w.ending(to.name, q.Port)
	owner := to
	e.resolveHostAddress(&owner, &owner)
	if g := e.gatewayAt(owner, q); g != nil {
		return e.toGateway(w, g, to, owner), nil
	}
	if f := e.frontendAt(owner, w.from, q); f != nil && f.Outside {
		return e.fromOutside(w, f, to, owner)
	} else if f != nil {
		return e.toFrontend(w, f)
	}
	if to.Kind == policy.World {
		var err error
		if w, err = e.withResolvedNames(w, to.Address); err != nil {
			return nil, err
		}
	}
	return []way{w.arriving(to, q.Port)}, nil
}

// toFrontend follows a connection that the client's own node balances.
func (e *explainer) toFrontend(w way, f *lb.Frontend) ([]way, error) {
	w.leg.Proxied = f.L7
	targets := e.targets(f.ServicePort, w.from.node.Node)
	foreign := w.from.node.Cluster != "" && w.from.node.Cluster != e.cluster
	if foreign && w.from.node.Node != "" {
		w.askNode = w.from.node.String() // Its own cluster's Service and routes apply.
	}
	if f.Routed && !foreign {
		return e.byMeshRoutes(w, f, targets)
	}
	return e.toBackends(w, f.ServicePort.Service, targets)
}

// fromOutside follows a connection that the node which receives it balances.
func (e *explainer) fromOutside(w way, f *lb.Frontend, to, owner place) ([]way, error) {
	w, service := w.leaving(to, w.port), f.ServicePort.Service
	var err error
	if w.from, err = e.asReceived(w.from, owner); err != nil {
		return nil, err
	}
	ranges, _ := f.Sources.Ranges() // An invalid list admits nobody.
	if f.Sources != "" && w.from.Kind != policy.Pod && !routing.Contains(ranges, w.from.Address) {
		return []way{w.rejecting("%s is not in the source ranges of %s", w.from.Address, service)}, nil
	}
	node, known := e.receiver(owner)
	if w.leg.Relay = e.cluster + "/" + node; known {
		w = w.through("node %s balances it for %s", node, service)
	}
	targets := e.targets(f.ServicePort, node)
	if len(targets) == 0 && f.ServicePort.NodeLocal && known {
		return []way{w.rejecting("%s has externalTrafficPolicy Local, and no backend on node %s", service, node)}, nil
	}
	return e.toBackends(w, service, targets)
}

// asReceived returns a client as a node sees it at one of its addresses or at a
// virtual IP. Outside the tunnel, a pod has the address of its node.
func (e *explainer) asReceived(from, at place) (place, error) {
	viaUnderlay := at.Kind == policy.World && from.Kind == policy.Pod && from.Cluster != e.cluster
	if viaUnderlay || e.isMasqueraded(&from, &at) {
		return e.locate("node/"+from.node.String(), at.Address.Is6())
	}
	return from, nil
}

// receiver returns the node that external traffic to an address arrives at. That
// is unknown behind another load balancer.
func (e *explainer) receiver(at place) (node string, known bool) {
	if at.Kind == policy.RemoteNode {
		return at.node.Node, true
	}
	if e.cfg.Announcer != nil {
		node = e.cfg.Announcer(at.Address)
	}
	return node, node != ""
}

// toBackends returns a way to one backend of each kind.
func (e *explainer) toBackends(w way, service lb.Name, targets []netip.AddrPort) (all []way, err error) {
	for _, b := range e.kindsOf(targets) {
		all = append(all, w.arriving(b.place, b.port))
	}
	if len(all) == 0 {
		return nil, api.Missing("service %[1]s has no backend; see clustermesh troubleshoot service/%[1]s", service)
	}
	return all, nil
}

type backend struct {
	place
	port uint16
}

// kindsOf returns one target of each identity and port.
func (v view) kindsOf(targets []netip.AddrPort) (all []backend) {
	for _, t := range targets {
		b := backend{v.at(t.Addr()), t.Port()}
		same := func(had backend) bool {
			return b.Kind == policy.Pod && had.identity == b.identity && had.port == b.port
		}
		if len(all) < mostBackends && !slices.ContainsFunc(all, same) {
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
