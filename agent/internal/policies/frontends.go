package policies

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

// frontend returns the frontend at a question's address or, if byName is set,
// at a Service's cluster IP. It returns nil if this node has none.
func (v view) frontend(q api.PolicyQuestion, service lb.Name, byName bool) (found *lb.Frontend) {
	if a, err := netip.ParseAddr(q.To); err == nil {
		if f := v.frontendWith(a, q, false); f != nil {
			return f
		}
	}
	if !byName {
		return nil
	}
	for _, row := range v.FrontendsOf(v.read, service) {
		if f := &row.Object; !f.Outside && f.Port == q.Port && string(f.Protocol) == q.Protocol && !v.isExternalIP(f) {
			f = cmp.Or(v.redirectAt(f.FrontendKey), f)
			found = cmp.Or(found, f)
			if f.Address.Is6() == q.IPv6 {
				return f
			}
		}
	}
	return found
}

func (v view) frontendWith(a netip.Addr, q api.PolicyQuestion, outside bool) *lb.Frontend {
	key := lb.FrontendKey{Address: a, Port: q.Port, Protocol: l4.Protocol(q.Protocol), Outside: outside}
	if r := v.redirectAt(key); r != nil {
		return r
	}
	if f, ok := get(v, v.Frontends, lb.Frontend{FrontendKey: key}); ok {
		return &f
	}
	return nil
}

// redirectAt returns the local redirect that replaces a frontend, or nil.
func (v view) redirectAt(key lb.FrontendKey) *lb.Frontend {
	key.Redirect = true
	r, ok := get(v, v.Frontends, lb.Frontend{FrontendKey: key})
	if !ok || !slices.ContainsFunc(v.TargetsOf(v.read, r.ServicePort.Service),
		func(t *table.Row[lb.Target]) bool { return t.Object.Port == r.ServicePort }) {
		return nil
	}
	return &r
}

// proxiedAt returns the L7 frontend that takes a frontend's connections, or else
// the frontend.
func (v view) proxiedAt(f *lb.Frontend) *lb.Frontend {
	key := lb.FrontendKey{Address: f.L7Target.Addr(), Port: f.L7Target.Port(), Protocol: f.Protocol}
	if target, ok := get(v, v.Frontends, lb.Frontend{FrontendKey: key}); ok {
		return &target
	}
	return f
}

func (v view) isExternalIP(f *lb.Frontend) bool {
	s, _ := get(v, v.Services, lb.Service{Cluster: v.cluster, Name: f.ServicePort.Service})
	return slices.Contains(s.ExternalIPs, f.Address)
}

// frontendAt returns the frontend that serves a client at a destination, or
// nil. The cluster's own clients are balanced by their node, except at the node
// ports of other nodes.
func (e *explainer) frontendAt(to, from namedEnd, q api.PolicyQuestion) *lb.Frontend {
	inside := from.node.Cluster == e.cluster
	ofNode := to.Kind == policy.RemoteNode && to.node.Cluster == e.cluster
	f := e.frontendWith(to.Address, q, false)
	if f != nil && (!ofNode || e.isExternalIP(f)) {
		if inside {
			return f
		}
		return cmp.Or(e.frontendWith(to.Address, q, true), f)
	}
	if !ofNode {
		return nil
	}
	outside := from.node != to.node
	if to.node == e.self() {
		return e.frontendWith(to.Address, q, outside)
	}
	// This node's table has node ports only at its own addresses. Other nodes lack
	// its host ports.
	for _, own := range append([]netip.Addr{e.cfg.Node.Address, e.cfg.Node.OtherAddress}, e.hostAddresses()...) {
		f := e.frontendWith(own, q, outside)
		if f != nil && own.Is6() == to.Address.Is6() && !e.isExternalIP(f) &&
			!strings.HasPrefix(f.ServicePort.Service.Name, hostPortPrefix) {
			return f
		}
	}
	return nil
}
