package balance

import (
	"net/netip"
	"slices"

	"causeway/lb"
)

// External returns an unlisted port for servers outside the mesh, with the default
// options and no endpoints.
func (t *Table) External(key lb.PortKey) *Port {
	p := newPort(t, &lb.Route{Port: key, Options: lb.DefaultL7Options()})
	p.external = true
	return p
}

// IsExternal reports whether the port comes from [Table.External].
func (p *Port) IsExternal() bool { return p.external }

// SetServers replaces the endpoints of an external port. Those that remain keep
// their connections and ejections. Calls must not overlap.
func (p *Port) SetServers(addresses []netip.AddrPort) {
	p.table.mu.RLock()
	defer p.table.mu.RUnlock()
	for _, e := range p.Endpoints() {
		if !slices.Contains(addresses, e.address) {
			p.drop(e.Target().TargetKey)
		}
	}
	for _, a := range addresses {
		p.put(&lb.Target{Port: p.key, Address: a.Addr(), Number: a.Port()}, true)
	}
	p.rebuild()
}
