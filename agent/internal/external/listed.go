package external

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// serviceLabel gives policies a way to select a Service's forwarders.
const serviceLabel = "causeway.io/external-backend"

// maxListed limits the addresses of a namespace that a node considers in a pass.
const maxListed = 256

// listing tracks the external backends of this cluster's shared Services.
type listing struct {
	dir    *Directory
	shared map[lb.Name]bool
	// mu guards writes to backends, and reads outside Supervisor.Run.
	mu       sync.Mutex
	backends map[lb.Name]map[string]lb.Backend
	changed  bool
}

func (l *listing) onService(read statedb.ReadTxn, s lb.Service, gone bool) error {
	if s.Cluster != l.dir.Cluster.Name {
		return nil
	}
	l.dir.setExternalIPs(s, gone)
	if shared := s.Shared && !gone; shared != l.shared[s.Name] {
		l.shared[s.Name] = shared
		if !shared {
			delete(l.shared, s.Name)
		}
		for _, b := range l.dir.Tables.BackendsFrom(read, s.Cluster, s.Name) {
			l.set(b, shared && l.dir.IsExternal(read, b))
		}
	}
	return nil
}

func (l *listing) onBackend(read statedb.ReadTxn, b lb.Backend, gone bool) error {
	if b.Cluster == l.dir.Cluster.Name {
		l.set(b, !gone && l.shared[b.Service] && l.dir.IsExternal(read, b))
	}
	return nil
}

func (l *listing) set(b lb.Backend, listed bool) {
	of := l.backends[b.Service]
	if of == nil && !listed {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if of == nil {
		of = map[string]lb.Backend{}
		l.backends[b.Service] = of
	}
	key := table.BackendKey(b)
	if listed {
		b.Ports = slices.Clone(b.Ports)
		of[key] = b
		l.changed = true
	} else if _, had := of[key]; had {
		l.changed = true
		delete(of, key)
		if len(of) == 0 {
			delete(l.backends, b.Service)
		}
	}
}

// services returns those that have external backends, in order.
func (l *listing) services() []lb.Name {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Keys(l.backends), compareNames)
}

func compareNames(a, b lb.Name) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
}

// target is an address of a Service, with the ports that this node may forward.
type target struct {
	// name is that of its forwarders.
	name    lb.Name
	address netip.Addr
	ports   []lb.BackendPort
	labels  identity.Labels
	// onHost is true for a host-network pod on this node.
	onHost bool
}

// hostPodFunc is k8s.Source.HostPod.
type hostPodFunc = func(lb.Backend) (identity.Labels, []lb.BackendPort, bool)

// targets returns the listed addresses in the allowed CIDRs, by the name of their
// forwarders. One that this node must not forward to has no ports.
func (l *listing) targets(read statedb.ReadTxn, hostPod hostPodFunc) map[lb.Name]target {
	d := l.dir
	all := map[lb.Name]target{}
	considered := map[string]int{}
	for _, listed := range l.services() {
		service := d.userName(read, listed)
		for _, key := range slices.Sorted(maps.Keys(l.backends[listed])) {
			b := l.backends[listed][key]
			if !contains(d.Allowed, b.Address) || considered[service.Namespace] >= maxListed {
				continue
			}
			host, err := d.check(read, b)
			if host != "" && host != d.Node.Name {
				continue
			}
			considered[service.Namespace]++
			name := lb.ForwarderName(service, b.Address)
			t, seen := all[name]
			if !seen {
				t = target{name: name, address: b.Address, labels: identity.Labels{}}
			}
			if host != "" {
				t.addHostPod(b, hostPod)
			} else if err == nil {
				t.addPorts(b.Ports)
			}
			t.labels[serviceLabel] = service.Name
			all[name] = t
		}
	}
	return all
}

// addHostPod adds the ports of b if its pod declares all of them.
func (t *target) addHostPod(b lb.Backend, hostPod hostPodFunc) {
	labels, declared, _ := hostPod(b)
	for _, p := range b.Ports {
		p.Name = ""
		if !slices.Contains(declared, p) {
			return
		}
	}
	if !t.onHost {
		maps.Copy(t.labels, labels)
	}
	t.onHost = true
	t.addPorts(b.Ports)
}

func (t *target) addPorts(ports []lb.BackendPort) {
	for _, p := range ports {
		p.Name = ""
		if !slices.Contains(t.ports, p) && len(t.ports) < lb.MaxPorts {
			t.ports = append(t.ports, p)
		}
	}
}

// endpoint returns the target's forwarder.
func (t *target) endpoint(reaches bool) identity.Endpoint {
	ep := identity.Endpoint{
		Namespace: t.name.Namespace, Name: t.name.Name, Labels: maps.Clone(t.labels), State: identity.EndpointNotReady,
		Workload: "External/" + t.labels[serviceLabel],
	}
	if reaches {
		ep.State = identity.EndpointReady
	}
	for _, p := range t.ports {
		ep.Forwards = append(ep.Forwards,
			identity.Forward{Protocol: p.Protocol, Port: p.Port, To: netip.AddrPortFrom(t.address, p.Port)})
	}
	return ep
}
