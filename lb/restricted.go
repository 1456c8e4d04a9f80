package lb

import (
	"fmt"
	"slices"

	"causeway/internal/l4"
)

// This file decides about ports with an access control, which only the proxy can
// enforce. Each of their frontends leads to the proxy, or is closed.

// Restricts reports whether a port, named as in [PortKey], must never be balanced
// at L4.
func (v ServiceView) Restricts(port string) bool {
	return v.Uses[port]&Restricted != 0 || v.importsRestricted(port) || v.isPending(port)
}

// ProxyOnly reports whether the frontend rejects the connections that the proxy does not take.
func (f Frontend) ProxyOnly() bool { return f.Restricted || f.Encrypted }

// isPending reports whether a local port is newer than the rows of its service's
// access controls, which may be meant for it.
func (v ServiceView) isPending(port string) bool {
	return v.Access.pending(port) && v.local() != nil &&
		slices.ContainsFunc(v.local().Ports, func(p ServicePort) bool { return p.key() == port })
}

// importsRestricted reports whether a ServiceImport's port would lead to this
// cluster's pods without the access control of their own Service.
func (v ServiceView) importsRestricted(port string) bool {
	if v.Uses[port]&(Restricted|ExportRestricted) != ExportRestricted || v.local() == nil {
		return false
	}
	_, exported := v.local().Export()
	return exported
}

// routesEverywhere reports whether a port's external frontends are treated like
// its cluster IPs.
func (v ServiceView) routesEverywhere(p ServicePort) bool {
	return v.Restricts(p.key()) || (v.Uses[p.key()]&AllFrontends != 0 && v.isParent(p))
}

// whyClosed returns why the proxy cannot enforce a port's access control. It
// returns "" if it can, or if there is none.
func (v ServiceView) whyClosed(p ServicePort) string {
	switch {
	case !v.Restricts(p.key()):
		return ""
	case v.isPending(p.key()):
		return "its Service has an access control, and the controller has not seen this port yet: " +
			"check that the controller runs"
	case v.importsRestricted(p.key()):
		name, _ := v.local().DerivedOf()
		return fmt.Sprintf("it is the ServiceImport of %s, and lacks that Service's access control: "+
			"apply it to the ServiceImport too", name)
	case p.Protocol != l4.TCP:
		return "an access control needs HTTP, and this port is " + string(p.Protocol) + ": limit it to the HTTP ports"
	case v.app(PortKey{Port: p.key(), Protocol: l4.TCP}) == AppTCP:
		return "an access control needs plain HTTP, and this port's appProtocol is not: limit it to the HTTP ports"
	}
	return ""
}

// closeUnexposed claims the excluded IPs of restricted ports. Cilium may serve them
// on the nodes that it selects, before netfilter could reject them.
func (c *claims) closeUnexposed(own *Service) {
	for _, key := range own.Unexposed {
		i := slices.IndexFunc(own.Ports, func(p ServicePort) bool {
			return p.Port == key.Port && p.Protocol == key.Protocol
		})
		isServed := slices.Contains(own.ExternalIPs, key.Address)
		if !c.view.GlobalOnly || !key.Address.IsValid() || isServed || i < 0 || !c.view.Restricts(own.Ports[i].key()) {
			continue
		}

		f := c.frontend(own, key, portKey(own.Name, own.Ports[i], key.Address))
		f.Restricted = true
		c.list = append(c.list, claim{Frontend: f})

		f.Outside = true
		c.list = append(c.list, claim{Frontend: f})
	}
}
