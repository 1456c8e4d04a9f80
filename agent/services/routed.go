package services

import (
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/routing"
	"causeway/lb"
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
	byRoute   map[routing.ID][]portUse
	byService map[lb.Name]map[portUse]*usage
	// expiring lists roles in the order in which they lost their last route.
	expiring []expiringUse
}

type expiringUse struct {
	portUse
	at time.Time
}

func newPortUses() *portUses {
	return &portUses{byRoute: map[routing.ID][]portUse{}, byService: map[lb.Name]map[portUse]*usage{}}
}

// usesOf returns the roles that a route gives to ports. It may repeat one.
func usesOf(r *routing.Route) (all []portUse) {
	var use lb.Use
	for _, p := range r.Parents {
		switch {
		case p.Service != routing.ServicePort{}:
			all = append(all, portUse{p.Service, lb.MeshParent})
			use |= lb.MeshBackend
		case r.Protocol() == lb.UDP:
			use |= lb.UDPBackend
		default:
			use |= lb.GatewayBackend
		}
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

// set replaces a route's roles, and adds the services that gain one to dirty.
func (u *portUses) set(id routing.ID, now time.Time, roles []portUse, dirty map[lb.Name]struct{}) {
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
	for _, role := range u.byRoute[id] {
		count := u.byService[role.Service][role]
		if count.routes--; count.routes == 0 {
			count.until = now.Add(useGrace)
			u.expiring = append(u.expiring, expiringUse{role, count.until})
		}
	}
	if u.byRoute[id] = roles; len(roles) == 0 {
		delete(u.byRoute, id)
	}
}

// expire ends the roles whose grace period is over and adds their services to
// dirty. It returns when to call it again, or the zero time.
func (u *portUses) expire(now time.Time, dirty map[lb.Name]struct{}) time.Time {
	for ; len(u.expiring) > 0; u.expiring = u.expiring[1:] {
		role := u.expiring[0]
		if role.at.After(now) {
			return role.at
		}
		roles := u.byService[role.Service]
		if count := roles[role.portUse]; count == nil || count.routes > 0 || count.until.After(now) {
			continue
		}
		if delete(roles, role.portUse); len(roles) == 0 {
			delete(u.byService, role.Service)
		}
		dirty[role.Service] = struct{}{}
	}
	return time.Time{}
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
func (b *Deriver) onGatewayRoute(_ statedb.ReadTxn, r *routing.Route, gone bool) error {
	var roles []portUse
	if !gone {
		roles = usesOf(r)
	}
	b.uses.set(r.ID, time.Now(), roles, b.dirty)
	b.udp.onRoute(r, gone)
	return nil
}

// syncRoutedPorts writes a service's rows of the routed-ports table.
func (b *Deriver) syncRoutedPorts(txn statedb.WriteTxn, name lb.Name, want []lb.RoutedPort) error {
	t := b.tables
	for _, port := range want {
		if _, err := table.Put(txn, t.RoutedPorts, port, table.Equal); err != nil {
			return err
		}
	}
	for _, have := range t.RoutedPortsOf(txn, name) {
		if slices.ContainsFunc(want, func(p lb.RoutedPort) bool { return p.Port == have.Port }) {
			continue
		}
		if err := table.Remove(txn, t.RoutedPorts, t.RoutedPorts.Key(have)); err != nil {
			return err
		}
	}
	return nil
}
