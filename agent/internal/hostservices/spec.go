package hostservices

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/validate"
	"causeway/lb"
	"causeway/observe/api"
)

// spec is a host service with its defaults, as it is saved. It is immutable.
type spec struct {
	api.HostService
	// Loopback says for each socketName whether the server is at 127.0.0.1, once a
	// server has been seen. It then never changes: when a reverse proxy on the node's
	// IP stops, the server behind it on 127.0.0.1 must not take its place.
	// An entry is true only if it was loaded that way.
	Loopback map[string]bool `json:"loopback,omitempty"`
	// Applied means that a user has applied the Service. If it disappears, a global
	// one must not replace it.
	Applied bool `json:"applied,omitempty"`
	// Until is the end of the grace period, while it is being removed.
	Until time.Time `json:"until,omitzero"`
}

func (s *spec) name() lb.Name { return lb.ParseName(s.Service) }

// loopbackAt returns an entry of Loopback. s may be nil.
func (s *spec) loopbackAt(socket string) (is, decided bool) {
	if s == nil {
		return false, false
	}
	is, decided = s.Loopback[socket]
	return is, decided
}

func socketName(protocol l4.Protocol, port uint16) string {
	return fmt.Sprintf("%d/%s", port, protocol)
}

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// resolve validates a request and fills in its defaults. own has the host's IPs.
func resolve(want api.HostService, d declarations, own []netip.Addr) (*spec, error) {
	namespace, name, ok := strings.Cut(want.Service, "/")
	if !ok {
		return nil, fmt.Errorf("want NAMESPACE/NAME, such as default/%s", cmp.Or(want.Service, "db"))
	}
	if err := cmp.Or(validate.Name("namespace", namespace), validate.Name("name", name)); err != nil {
		return nil, err
	}
	s := &spec{HostService: want, Applied: d.applied(), Loopback: map[string]bool{}}
	s.Ports = nil
	s.Export = want.Export || want.Headless
	for _, p := range want.Ports {
		p, err := d.resolvePort(p)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(s.Ports, func(q api.HostServicePort) bool { return q.String() == p.String() }) {
			return nil, fmt.Errorf("port %s is listed twice", p)
		}
		s.Ports = append(s.Ports, p)
	}
	if len(s.Ports) == 0 {
		return nil, errors.New("no port is listed")
	}
	if err := d.checkExport(s); err != nil {
		return nil, err
	}
	for key := range want.Labels {
		if key == identity.NamespaceLabel || key == lb.LabelHostService || strings.HasPrefix(key, "io.cilium.k8s.") {
			return nil, fmt.Errorf("label %s is reserved", key)
		}
	}
	s.Labels = identity.Labels{"app": name}
	if s.Applied { // Policies that name a Service use its selector.
		maps.Copy(s.Labels, d.local.Selector)
	}
	maps.Copy(s.Labels, want.Labels)
	return s, cmp.Or(identity.CheckLabels(s.labels()), checkAddresses(s.Addresses, own), s.resolveHealth())
}

// labels returns all of the endpoint's labels.
func (s *spec) labels() identity.Labels {
	labels := identity.Labels{}
	maps.Copy(labels, s.Labels)
	labels[identity.NamespaceLabel], labels[lb.LabelHostService] = s.name().Namespace, s.name().Name
	return labels
}

func checkAddresses(addresses, own []netip.Addr) error {
	if len(addresses) > 2 || (len(addresses) == 2 && addresses[0].Is4() == addresses[1].Is4()) {
		return errors.New("at most one IPv4 and one IPv6 address are allowed")
	}
	for _, a := range addresses {
		switch {
		case a.Is4() && a.IsLoopback():
		case a.IsLoopback():
			return fmt.Errorf("address %s cannot be forwarded to: use 127.0.0.1, or another IP of this host", a)
		case a.IsUnspecified():
			return fmt.Errorf("address %s: omit it for a server that listens on all IPs", a)
		case validate.Address(a) != nil:
			return validate.Address(a)
		case !slices.Contains(own, a):
			return fmt.Errorf("address %s is not this host's: add another machine as an external backend instead", a)
		}
	}
	return nil
}

func (s *spec) resolveHealth() error {
	h := &s.Health
	if d, err := time.ParseDuration(h.Timeout); h.Timeout != "" && (err != nil || d < minTimeout || d > maxTimeout) {
		return fmt.Errorf("health check timeout %q: want a duration from %s to %s", h.Timeout, minTimeout, maxTimeout)
	}
	if h.HTTP == "" {
		if h.Port != 0 {
			return errors.New("a health check port needs an HTTP path")
		}
		return nil
	}
	if _, err := url.ParseRequestURI(h.HTTP); err != nil || h.HTTP[0] != '/' {
		return fmt.Errorf("health check path %q: want one such as /healthz", h.HTTP)
	}
	for _, p := range s.Ports {
		if p.Protocol == l4.TCP {
			h.Port = cmp.Or(h.Port, p.HostPort)
		}
	}
	if h.Port == 0 {
		return errors.New("an HTTP health check needs its own port, because no TCP port is exposed")
	}
	return nil
}

// server returns the server's IP in a family, or the zero value if it has none.
func (s *spec) server(node identity.Node, family identity.Family, socket string) netip.Addr {
	candidates := s.Addresses
	if len(candidates) == 0 {
		candidates = []netip.Addr{node.Address, node.OtherAddress, identity.ForwarderHost6}
		if s.Loopback[socket] {
			candidates = slices.Insert(candidates, 0, loopback)
		}
	}
	for _, a := range candidates {
		if a.IsValid() && identity.FamilyOf(a) == family {
			return a
		}
	}
	return netip.Addr{}
}

// forwards returns the ports of a family, or nil unless all have a server IP. They
// keep their numbers in the mesh, so that a policy names the host's port.
func (s *spec) forwards(node identity.Node, family identity.Family) (all []identity.Forward) {
	for _, p := range s.Ports {
		ip := s.server(node, family, socketName(p.Protocol, p.HostPort))
		if !ip.IsValid() {
			return nil
		}
		all = append(all, identity.Forward{
			Protocol: p.Protocol, Port: p.HostPort, To: netip.AddrPortFrom(ip, p.HostPort), ServicePort: p.Port,
		})
	}
	return all
}

// accepts reports whether one of a port's listeners receives packets to a.
func accepts(listeners []netip.Addr, a netip.Addr) bool {
	return a.IsValid() && slices.ContainsFunc(listeners, func(l netip.Addr) bool {
		return l == a || (l.IsUnspecified() && l.Is4() == a.Is4())
	})
}

// onlyOnLoopback reports whether a port's listeners are at 127.0.0.1, and at none of the node's IPs.
func onlyOnLoopback(listeners []netip.Addr, node identity.Node) bool {
	return slices.Contains(listeners, loopback) && !accepts(listeners, node.Address) && !accepts(listeners, node.OtherAddress)
}
