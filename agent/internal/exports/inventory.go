// Package exports derives which ports of this node its peers reach, and which pods those
// with an export scope do. It keeps the datapath in sync with that. It only reads tables.
package exports

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/scope"
	"causeway/lb"
)

// Inventory holds the namespace of everything that can be exported.
type Inventory struct {
	node       identity.Node
	identities map[identity.Number]string
	// pods are this node's. They are known even while etcd is not.
	pods map[string]pod
	// ports holds the node ports of Services and the ports of host-network
	// backends on this node, by the key of their row.
	ports map[string]ports
	// shared has the Services whose backends other clusters use.
	shared map[lb.Name]struct{}
	// hostPorts are those that another plugin serves.
	hostPorts []HostPort
	changed   bool
	// mayServe is Config.MayServe.
	mayServe func(lb.Backend) bool
}

// HostPort is a port of the node that leads to a pod.
type HostPort struct {
	Namespace string
	Protocol  l4.Protocol
	Port      uint16
	// Address is as [lb.ServicePort.NodeAddress].
	Address netip.Addr
}

type pod struct {
	identity  identity.Number
	namespace string
}

type ports struct {
	namespace string
	all       []datapath.Export
	// backend is nil for node ports.
	backend *lb.Backend
}

func newInventory(node identity.Node) *Inventory {
	return &Inventory{
		node: node, identities: map[identity.Number]string{}, pods: map[string]pod{}, ports: map[string]ports{},
		shared: map[lb.Name]struct{}{}, mayServe: namesPod,
	}
}

// namesPod stands in for Config.MayServe on another node, whose pods are not known here.
func namesPod(b lb.Backend) bool { return lb.ParseName(b.Endpoint).Namespace == b.Service.Namespace }

// PortsOf returns an Inventory with only the ports of one of this cluster's nodes.
func PortsOf(t *table.Tables, read statedb.ReadTxn, node identity.Node) *Inventory {
	v := newInventory(node)
	for row := range t.Services.Prefix(read, t.Services.ByKey(node.Cluster+"/")) {
		v.setService(row.Object, false)
	}
	for b := range t.Backends.Objects(read) {
		v.setBackend(b, false)
	}
	return v
}

// portInputs returns the inputs that keep the inventory's ports up to date.
func (v *Inventory) portInputs(t *table.Tables) []table.Input {
	return []table.Input{each(t.Services, v.setService), each(t.Backends, v.setBackend)}
}

// podInputs is like portInputs, for its pods.
func (v *Inventory) podInputs(t *table.Tables) []table.Input {
	return []table.Input{each(t.Identities, v.setIdentity), each(t.Endpoints, v.setPod)}
}

// isOwn reports whether the tunnel leads to an address of the node.
func (v *Inventory) isOwn(a netip.Addr) bool { return a == v.node.Address || a == v.node.OtherAddress }

// servesOwn reports whether a port that is limited to an address is served at the tunnel's.
// Otherwise a pod could open any server of the node, by a host port at 127.0.0.1.
func (v *Inventory) servesOwn(only netip.Addr) bool {
	return !only.IsValid() || only == v.node.Address || (only.IsUnspecified() && only.Is4() == v.node.Address.Is4())
}

func each[T any](rows table.Table[T], set func(row T, gone bool)) table.Input {
	return table.Each(rows, func(_ statedb.ReadTxn, row T, gone bool) error {
		set(row, gone)
		return nil
	})
}

func (v *Inventory) setIdentity(id identity.Identity, gone bool) {
	if id.Cluster == v.node.Cluster {
		update(v, v.identities, id.Number, id.Labels[identity.NamespaceLabel], gone)
	}
}

func (v *Inventory) setPod(ep identity.Endpoint, gone bool) {
	update(v, v.pods, ep.ID(), pod{ep.Identity, ep.Namespace}, gone || ep.Identity.Reserved())
}

func (v *Inventory) setService(s lb.Service, gone bool) {
	if s.Cluster != v.node.Cluster {
		return
	}
	// Such a row has host ports, and its pod may lack a sandbox. Config.HostPorts has those that are open.
	if v.node.Chained && strings.HasPrefix(s.Name.Name, lb.HostPortsPrefix) {
		return
	}

	p := ports{namespace: s.Name.Namespace}
	for _, port := range s.Ports {
		if port.NodePort != 0 && v.servesOwn(port.NodeAddress) {
			p.all = append(p.all, datapath.ExportPort(port.Protocol, port.NodePort))
		}
		if slices.Contains(s.ExternalIPs, v.node.Address) {
			p.all = append(p.all, datapath.ExportPort(port.Protocol, port.Port))
		}
	}
	update(v, v.shared, s.Name, struct{}{}, gone || !s.Global || !s.Shared)
	update(v, v.ports, s.Name.String(), p, gone || len(p.all) == 0)
}

func (v *Inventory) setBackend(b lb.Backend, gone bool) {
	if b.Cluster != v.node.Cluster || !v.isOwn(b.Address) {
		return
	}
	p := ports{namespace: b.Service.Namespace, backend: new(b)}
	for _, port := range b.Ports {
		p.all = append(p.all, datapath.ExportPort(port.Protocol, port.Port))
	}
	update(v, v.ports, table.BackendKey(b), p, gone)
}

func update[K comparable, V any](v *Inventory, m map[K]V, key K, value V, gone bool) {
	if _, had := m[key]; gone && !had {
		return
	}
	v.changed = true
	if gone {
		delete(m, key)
	} else {
		m[key] = value
	}
}

// Exports returns what is in the given namespaces.
func (v *Inventory) Exports(namespaces scope.Namespaces) datapath.Exports {
	all := datapath.Exports{}
	for number, namespace := range v.identities {
		if namespaces.Has(namespace) {
			all[datapath.ExportPods(number)] = struct{}{}
		}
	}
	// If etcd has lost its data, a pod's number may be listed for another namespace.
	for _, p := range v.pods {
		if namespaces.Has(p.namespace) {
			all[datapath.ExportPods(p.identity)] = struct{}{}
		}
	}
	for _, p := range v.pods {
		if !namespaces.Has(p.namespace) {
			delete(all, datapath.ExportPods(p.identity))
		}
	}
	v.addPorts(all, namespaces)
	return all
}

// Open returns the ports that a peer without a scope reaches.
func (v *Inventory) Open() datapath.Exports {
	all := datapath.Exports{}
	v.addPorts(all, scope.Namespaces{})
	return all
}

func (v *Inventory) addPorts(all datapath.Exports, namespaces scope.Namespaces) {
	for _, p := range v.ports {
		if !namespaces.Has(p.namespace) || (p.backend != nil && !v.isShared(*p.backend)) {
			continue
		}
		for _, port := range p.all {
			all[port] = struct{}{}
		}
	}

	for _, p := range v.hostPorts {
		if namespaces.Has(p.Namespace) && v.servesOwn(p.Address) {
			all[datapath.ExportPort(p.Protocol, p.Port)] = struct{}{}
		}
	}
}

// isShared reports whether peers are meant to use a backend at the node's address.
func (v *Inventory) isShared(b lb.Backend) bool {
	_, shared := v.shared[b.Service]
	return shared && v.mayServe(b)
}
