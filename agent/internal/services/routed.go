package services

import (
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

// useGrace is how long a port keeps a role after the last route that gave it.
// A route that flips between backends, or is recreated, then finds their
// connection pools and its L7 frontend in place.
const useGrace = 30 * time.Second

// portUse is one role of a port.
type portUse struct {
	routing.ServicePort
	use lb.Use
}

// usage counts the routes that give a port a role.
type usage struct {
	routes int
	until  time.Time // when the role ends, if there are no routes
}

// portUses tracks the roles that routes give to service ports. A change costs as
// much as its route has backends.
type portUses struct {
	byRow     map[routing.Key][]portUse
	byService map[lb.Name]map[portUse]*usage
	// expiring lists roles in the order in which they lost their last route.
	expiring []expiringUse
	// access is from the same snapshot as the roles, so that a port never gets a
	// peer's backends before it is restricted.
	access     map[lb.Name]lb.Access
	accessRows routing.AccessRows
}

type expiringUse struct {
	portUse
	at time.Time
}

func newPortUses() *portUses {
	return &portUses{
		byRow: map[routing.Key][]portUse{}, byService: map[lb.Name]map[portUse]*usage{},
		access: map[lb.Name]lb.Access{}, accessRows: routing.AccessRows{},
	}
}

// usesOf returns the roles that a route gives to ports. It may repeat one.
func usesOf(r *routing.Route) (all []portUse) {
	var use lb.Use
	for _, p := range r.Parents {
		switch {
		case p.Service != routing.ServicePort{}:
			all = append(all, portUse{p.Service, lb.MeshParent})
			if r.AllFrontends && p.Clients == "" {
				all = append(all, portUse{p.Service, lb.AllFrontends})
			}
			if p.Clients == "" && r.Encrypts() {
				all = append(all, portUse{p.Service, lb.Encrypted})
			}
			use |= lb.MeshBackend
			if len(r.Filters) > 0 { // Gateways run these too.
				use |= lb.GatewayBackend
			}
		case r.Protocol() == l4.UDP:
			use |= lb.UDPBackend
		default:
			use |= lb.GatewayBackend
		}
	}

	for _, p := range r.RestrictedPorts() {
		imported := routing.ServicePort{Service: lb.DerivedName(p.Service), Port: p.Port}
		all = append(all, portUse{p, lb.Restricted}, portUse{imported, lb.ExportRestricted})
	}

	for _, p := range r.AuthenticatedPorts() {
		all = append(all, portUse{p, lb.Authenticated})
	}

	for b := range r.Backends() {
		for _, one := range []lb.Use{lb.GatewayBackend, lb.MeshBackend, lb.UDPBackend} {
			if use&one != 0 {
				all = append(all, portUse{b.ServicePort, one})
			}
		}
	}
	return all
}

// set replaces a row's roles, and adds the services that gain one to dirty.
func (u *portUses) set(id routing.Key, now time.Time, roles []portUse, dirty map[lb.Name]struct{}) {
	for _, role := range roles {
		if u.byService[role.Service] == nil {
			u.byService[role.Service] = map[portUse]*usage{}
		}
		if u.byService[role.Service][role] == nil {
			u.byService[role.Service][role] = &usage{}
			dirty[role.Service] = struct{}{}
		}
		u.byService[role.Service][role].routes++
	}

	for _, role := range u.byRow[id] {
		count := u.byService[role.Service][role]
		count.routes--
		switch {
		case count.routes > 0:
		case role.use&(lb.Restricted|lb.ExportRestricted) != 0: // The proxy rejects such a port without its row.
			u.end(role, dirty)
		default:
			count.until = now.Add(useGrace)
			u.expiring = append(u.expiring, expiringUse{role, count.until})
		}
	}

	u.byRow[id] = roles
	if len(roles) == 0 {
		delete(u.byRow, id)
	}
}

func (u *portUses) end(role portUse, dirty map[lb.Name]struct{}) {
	roles := u.byService[role.Service]
	delete(roles, role)
	if len(roles) == 0 {
		delete(u.byService, role.Service)
	}
	dirty[role.Service] = struct{}{}
}

// expire ends the roles whose grace period is over and adds their services to
// dirty. It returns when to call it again, or the zero time.
func (u *portUses) expire(now time.Time, dirty map[lb.Name]struct{}) time.Time {
	for ; len(u.expiring) > 0; u.expiring = u.expiring[1:] {
		role := u.expiring[0]
		if role.at.After(now) {
			return role.at
		}
		if count := u.byService[role.Service][role.portUse]; count != nil && count.routes == 0 && !count.until.After(now) {
			u.end(role.portUse, dirty)
		}
	}
	return time.Time{}
}

func (u *portUses) setAccess(service lb.Name, access lb.Access, dirty map[lb.Name]struct{}) {
	if !table.Equal(u.access[service], access) {
		dirty[service] = struct{}{}
	}
	u.access[service] = access
	if !access.Guarded && access.Ports == nil {
		delete(u.access, service)
	}
}

// of returns lb.ServiceView.Uses.
func (u *portUses) of(service lb.Name) (ports map[string]lb.Use) {
	for role := range u.byService[service] {
		if ports == nil {
			ports = map[string]lb.Use{}
		}
		ports[role.Port] |= role.use
	}
	return ports
}

// onGatewayRoute notes a route that has changed.
func (b *Deriver) onGatewayRoute(read statedb.ReadTxn, r *routing.Route, gone bool) error {
	var roles []portUse
	if !gone {
		roles = usesOf(r)
	}
	b.uses.set(routing.Key{Table: routing.Routes, ID: r.ID}, time.Now(), roles, b.dirty)
	for _, name := range b.uses.accessRows.Update(r, gone) {
		b.uses.setAccess(name, table.AccessOf(b.tables, read, name), b.dirty)
	}
	b.udp.onRoute(r, gone)
	return nil
}

// onListeners notes listeners that have changed. Their filters may have backends.
func (b *Deriver) onListeners(read statedb.ReadTxn, l *routing.Listeners, gone bool) error {
	var roles []portUse
	if !gone {
		for backend := range l.Backends() {
			roles = append(roles, portUse{backend.ServicePort, lb.GatewayBackend})
		}
	}
	b.uses.set(routing.Key{Table: routing.ListenerLists, ID: l.ID}, time.Now(), roles, b.dirty)
	return b.udp.onListeners(read, l, gone)
}
