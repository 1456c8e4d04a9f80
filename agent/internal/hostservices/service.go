package hostservices

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
)

// declarations are the clusters' Services of one name.
type declarations struct {
	local *lb.Service  // may be nil
	peers []lb.Service // only global ones

	// derived is the local one of the multi-cluster service, or nil. exports has the
	// peers' exports, by cluster.
	derived *lb.Service
	exports map[string]lb.Export
	// served is true if another host of this cluster is a backend of derived.
	served bool
	// partial is true if this host may lack a peer's Services.
	partial bool
}

func selectorOf(name lb.Name) map[string]string {
	return map[string]string{lb.LabelHostService: name.Name}
}

// generated reports whether the local Service is the hosts' to maintain.
func (d declarations) generated() bool {
	return d.local != nil && maps.Equal(d.local.Selector, selectorOf(d.local.Name))
}

// applied reports whether the local Service is a user's, which is never modified.
func (d declarations) applied() bool { return d.local != nil && !d.generated() }

// ports returns the ports that users have declared.
func (d declarations) ports() (all []lb.ServicePort) {
	if d.applied() {
		return d.local.Ports
	}
	for _, s := range d.peers {
		all = append(all, s.Ports...)
	}
	return append(all, d.peersExportedPorts()...)
}

// hasFamily reports whether any cluster's clients use an IP family.
func (d declarations) hasFamily(family identity.Family) bool {
	for _, e := range d.exports {
		if slices.Contains(e.Families, string(family)) {
			return true
		}
	}

	all := d.peers
	if d.local != nil {
		all = append(slices.Clip(all), *d.local)
	}
	for _, s := range all {
		for _, ip := range s.ClusterIPs {
			if identity.FamilyOf(ip) == family {
				return true
			}
		}
	}
	return false
}

func indexOf(ports []lb.ServicePort, protocol l4.Protocol, number uint16) int {
	return slices.IndexFunc(ports, func(p lb.ServicePort) bool { return p.Protocol == protocol && p.Port == number })
}

// resolvePort finds the Service's port that p means: by name, number or targetPort.
// The host's port is always the user's choice, never a peer's.
func (d declarations) resolvePort(p api.HostServicePort) (api.HostServicePort, error) {
	mapped := p.HostPort != 0
	p.Protocol = cmp.Or(p.Protocol, l4.TCP)
	p.HostPort = cmp.Or(p.HostPort, p.Port)
	declared := d.ports()
	if err := lb.CheckPorts([]lb.ServicePort{{Name: p.Name, Protocol: p.Protocol, Port: p.Port}}); err != nil || len(declared) == 0 {
		return p, err
	}
	for _, matches := range []func(lb.ServicePort) bool{
		func(q lb.ServicePort) bool { return q.Port == p.Port },
		func(q lb.ServicePort) bool { return !mapped && (p.Name != "" || q.TargetPort == p.Port) },
	} {
		for _, q := range declared {
			if q.Protocol == p.Protocol && (p.Name == "" || p.Name == q.Name) && matches(q) {
				p.Port = q.Port
				return p, nil
			}
		}
	}
	fix := "add it to the Service"
	if !d.applied() {
		taken := slices.ContainsFunc(declared, func(q lb.ServicePort) bool { return q.Name == p.Name })
		known := d.generated() && indexOf(d.local.Ports, p.Protocol, p.Port) >= 0
		if (p.Name == "" && known) || (p.Name != "" && !taken && indexOf(declared, p.Protocol, p.Port) < 0) {
			return p, nil
		}
		fix = "give a new port a name and number of its own"
	}
	example := fmt.Sprintf("%d:%d", declared[0].Port, p.HostPort)
	if declared[0].Protocol == l4.UDP {
		example += "/udp"
	}
	return p, fmt.Errorf("port %s is not one of the Service's (%s): map one of those to it, as in --port %s, or %s",
		strings.TrimPrefix(p.Name+"="+p.String(), "="), describePorts(declared), example, fix)
}

func describePorts(ports []lb.ServicePort) string {
	var all []string
	for _, p := range ports {
		all = append(all, strings.TrimPrefix(p.Name+"="+socketName(p.Protocol, p.Port), "="))
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), ", ")
}

// generate returns the local Service with the ports of s and without those in unused,
// or nil if it needs no change. All hosts of the cluster edit the same Service, so
// they only add ports and replace default names.
func (d declarations) generate(s *spec, unused []lb.ServicePort) *lb.Service {
	if d.applied() || (s.Applied && !d.generated()) {
		return nil
	}
	service := lb.Service{
		Name: s.name(), Global: true, Shared: true, Affinity: lb.AffinityNone, Selector: selectorOf(s.name()),
		Annotations: map[string]string{lb.AnnotationGlobal: "true"},
	}
	if d.generated() {
		service = *d.local
	}
	ports := slices.DeleteFunc(slices.Clone(service.Ports), func(p lb.ServicePort) bool {
		return indexOf(unused, p.Protocol, p.Port) >= 0
	})
	peers := d.ports()
	for _, p := range s.Ports {
		i := indexOf(ports, p.Protocol, p.Port)
		if i < 0 {
			i = len(ports)
			ports = append(ports, lb.ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, TargetPort: p.HostPort})
		}
		// Clusters merge ports by name. A route with an access control may refer to it.
		if port := &ports[i]; hasDefaultName(*port) && port.Controls == "" {
			peer := peerPort(peers, *port)
			if name := cmp.Or(p.Name, peer.Name); name != "" && !hasName(ports, name) {
				port.Name = name
			}
			port.AppProtocol = cmp.Or(port.AppProtocol, peer.AppProtocol)
		}
	}
	nameAll(ports)
	if slices.Equal(ports, service.Ports) {
		return nil
	}
	service.Ports = ports
	return &service
}

// peerPort returns the peers' port with p's number. It prefers one with a default
// name, which shares p's backends already.
func peerPort(peers []lb.ServicePort, p lb.ServicePort) (found lb.ServicePort) {
	for _, q := range peers {
		if q.Protocol == p.Protocol && q.Port == p.Port && (found.Port == 0 || hasDefaultName(q)) {
			found = q
		}
	}
	if hasDefaultName(found) {
		found.Name = ""
	}
	return found
}

func hasName(ports []lb.ServicePort, name string) bool {
	return slices.ContainsFunc(ports, func(p lb.ServicePort) bool { return p.Name == name })
}

// defaultNames starts with the number, which merges with a peer's unnamed port.
func defaultNames(p lb.ServicePort) []string {
	number := strconv.Itoa(int(p.Port))
	return []string{number, number + "-" + strings.ToLower(string(p.Protocol))}
}

func hasDefaultName(p lb.ServicePort) bool {
	return p.Name == "" || slices.Contains(defaultNames(p), p.Name)
}

// nameAll names the ports of a Service that has several.
func nameAll(ports []lb.ServicePort) {
	for i := range ports {
		for _, name := range defaultNames(ports[i]) {
			if len(ports) > 1 && ports[i].Name == "" && !hasName(ports, name) {
				ports[i].Name = name
			}
		}
	}
}

// mismatch returns why some clients cannot use s, or "". It is fatal if none can.
func (d declarations) mismatch(s *spec) (problem string, fatal bool) {
	if d.local == nil {
		if s.Applied {
			return "its Service was deleted: apply it again, or repeat clustermesh service expose for a global one", true
		}
		return "its Service is not in this cluster's etcd", true
	}
	var served []lb.ServicePort
	for _, p := range s.Ports {
		if i := indexOf(d.local.Ports, p.Protocol, p.Port); i >= 0 {
			served = append(served, d.local.Ports[i])
		} else {
			problem = fmt.Sprintf("its Service has no port %s: add that, or repeat clustermesh service expose", p)
		}
	}
	if problem != "" || !d.local.Shared {
		return cmp.Or(problem, d.exportProblem(s)), len(served) == 0
	}
	for _, peer := range d.peers {
		if len(peer.Ports) > 0 && !slices.ContainsFunc(peer.Ports, func(q lb.ServicePort) bool {
			return slices.ContainsFunc(served, q.MergesWith)
		}) {
			return fmt.Sprintf("it serves %s, but the Service in cluster %s has %s: "+
				"repeat clustermesh service expose with --port NAME=PORT:HOSTPORT",
				describePorts(served), peer.Cluster, describePorts(peer.Ports)), false
		}
	}
	return d.exportProblem(s), false
}
