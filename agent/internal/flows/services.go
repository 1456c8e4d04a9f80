package flows

import (
	"net/netip"
	"strings"

	"github.com/cilium/statedb"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/policy"
)

// dialedService is a Service at one of its addresses.
type dialedService struct {
	service *flow.Service
	who     *flow.Who
}

// end is the destination of connections that get no backend, or end at the proxy.
func (d *dialedService) end() flow.End {
	return flow.End{IP: d.service.Address.Addr(), Port: d.service.Address.Port(), Who: d.who}
}

func (ns *names) service(name lb.Name, address netip.AddrPort) *dialedService {
	key := flow.Service{Name: name, Address: address}
	d, ok := ns.services.get(key)
	// After a restart, a proxy's records may come before the Service's row.
	if !ok || (d.service.Import == "" && strings.HasPrefix(name.Name, "derived-")) {
		d = &dialedService{
			service: &flow.Service{Name: name, Import: ns.importName(name), Address: address},
			who: &flow.Who{
				Cluster: ns.cluster, Namespace: name.Namespace, Workload: name.Name, WorkloadKind: flow.ServiceKind,
			},
		}
		ns.services.put(key, d)
	}
	return d
}

func (d *directory) importName(service lb.Name) string {
	return lb.ImportName(d.tables.ServicesNamed(d.read, service))
}

type frontendKey struct {
	address  netip.AddrPort
	protocol policy.Protocol
}

type frontend struct {
	*dialedService
	revision statedb.Revision
}

// serviceAt returns the Service at an address, or nil. A deleted Service keeps
// its name for the connections that outlive it.
func (ns *names) serviceAt(address netip.AddrPort, protocol policy.Protocol) *dialedService {
	if !address.IsValid() {
		return nil
	}
	key := frontendKey{address, protocol}
	f, cached := ns.frontends.get(key)
	if cached && f.revision == ns.frontendRevision {
		return f.dialedService
	}
	for _, outside := range [...]bool{false, true} {
		like := lb.Frontend{
			Address: address.Addr(), Port: address.Port(), Protocol: l4.Protocol(protocolName(protocol)),
			Outside: outside}
		if row := get(ns.directory, ns.tables.Frontends, like); row != nil {
			f.dialedService = ns.service(row.ServicePort.Service, address)
			break
		}
	}
	f.revision = ns.frontendRevision
	ns.frontends.put(key, f)
	return f.dialedService
}
