package proxy

import (
	"github.com/cilium/statedb"

	"causeway/agent/internal/boundary"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/routing"
)

// confinedRoutes keeps one reader's routes within the boundaries of their Services.
// It tracks only the routes that pass one Service's requests to another.
type confinedRoutes struct {
	feed      *Feed
	routes    map[routing.ID]*confinedRoute
	byService map[lb.Name]map[routing.ID]*confinedRoute
}

type confinedRoute struct {
	row, sent *routing.Route
	services  []lb.Name
}

func newConfinedRoutes(f *Feed) *confinedRoutes {
	return &confinedRoutes{f, map[routing.ID]*confinedRoute{}, map[lb.Name]map[routing.ID]*confinedRoute{}}
}

func (c *confinedRoutes) confine(read statedb.ReadTxn, r *routing.Route) *routing.Route {
	self := identity.NodeName{Cluster: c.feed.Self.Cluster, Node: c.feed.Self.Node}
	return boundary.Snapshot{Tables: c.feed.Tables, Read: read, Self: self}.Confine(r)
}

// put returns what to send for a row.
func (c *confinedRoutes) put(read statedb.ReadTxn, row *routing.Route) *routing.Route {
	c.remove(row.ID)
	r := &confinedRoute{row: row}
	for from, to := range boundary.Handoffs(row) {
		r.services = append(r.services, from, to.Service)
	}
	if len(r.services) == 0 {
		return row
	}
	for _, name := range r.services {
		if c.byService[name] == nil {
			c.byService[name] = map[routing.ID]*confinedRoute{}
		}
		c.byService[name][row.ID] = r
	}
	c.routes[row.ID], r.sent = r, c.confine(read, row)
	return r.sent
}

func (c *confinedRoutes) remove(id routing.ID) {
	if r := c.routes[id]; r != nil {
		for _, name := range r.services {
			delete(c.byService[name], id)
			if len(c.byService[name]) == 0 {
				delete(c.byService, name)
			}
		}
		delete(c.routes, id)
	}
}

// inputs returns watchers that queue a route again if a boundary changes it.
func (c *confinedRoutes) inputs(queue func(row routing.Change, gone bool)) []table.Input {
	recheck := func(read statedb.ReadTxn, routes map[routing.ID]*confinedRoute) error {
		for _, r := range routes {
			if now := c.confine(read, r.row); !table.Equal(now, r.sent) {
				r.sent = now
				queue(routing.Change{Route: now}, false)
			}
		}
		return nil
	}
	t := c.feed.Tables
	return append(table.OnTrustedLabels(t, func(read statedb.ReadTxn) error { return recheck(read, c.routes) }),
		table.Each(t.Services, func(read statedb.ReadTxn, s lb.Service, _ bool) error {
			return recheck(read, c.byService[s.Name])
		}))
}
