package proxy

import (
	"context"
	"slices"

	"github.com/cilium/statedb"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/clustermesh/table"
	"causeway/internal/l4"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// routingChanges holds gateway rows back for one round of the feed. In between,
// the ports that they name are derived, so that the reader gets those first.
type routingChanges struct {
	feed         *Feed
	certificates *gatewayrows.Watch // nil if the reader gets no secret rows
	mesh         meshSecrets        // for the pods' proxy
	sentRoutes   map[routing.ID]struct{}
	confined     *confinedRoutes
	// puts and deletes are this round's rows, and due are the last round's.
	puts, deletes, due []routing.Change
	// expired holds deleted certificates for one more round: the tables may have
	// been read just before the last reference to one was removed.
	expired map[routing.Key]struct{}
}

func (f *Feed) newRoutingChanges() *routingChanges {
	c := &routingChanges{feed: f, sentRoutes: map[routing.ID]struct{}{}, confined: newConfinedRoutes(f)}
	if f.Certificates != nil {
		c.certificates = f.Certificates.Watch()
	}
	return c
}

func (c *routingChanges) close() {
	if c.certificates != nil {
		c.certificates.Close()
	}
}

func (c *routingChanges) inputs() []table.Input {
	t := c.feed.Tables
	routes := table.Each(t.GatewayRoutes, c.route)
	if c.certificates == nil {
		return []table.Input{routes}
	}
	secrets := table.When(c.certificates.Changed, func(statedb.ReadTxn) error { return nil })
	if !c.feed.Gateway {
		return []table.Input{secrets, routes}
	}
	return []table.Input{
		secrets,
		table.Each(t.Gateways, func(_ statedb.ReadTxn, g *routing.Gateway, gone bool) error {
			c.queue(routing.Change{Gateway: g}, gone)
			return nil
		}),
		table.Each(t.GatewayListeners, func(_ statedb.ReadTxn, l *routing.Listeners, gone bool) error {
			c.queue(routing.Change{Listeners: l}, gone)
			return nil
		}),
		routes,
	}
}

// route queues a route if the reader serves it, or did until now.
func (c *routingChanges) route(read statedb.ReadTxn, r *routing.Route, gone bool) error {
	served := r.InMesh()
	if c.feed.Gateway {
		served = r.OnListener() || len(r.Filters) > 0
	}
	var secrets []routing.Key
	if !gone && served && r.Protocol() == l4.TCP {
		secrets = r.Secrets()
		c.sentRoutes[r.ID] = struct{}{}
		c.queue(routing.Change{Route: c.confined.put(read, r)}, false)
	} else if _, sent := c.sentRoutes[r.ID]; sent {
		delete(c.sentRoutes, r.ID)
		c.confined.remove(r.ID)
		c.queue(routing.Change{Route: r}, true)
	}
	if !c.feed.Gateway && c.certificates != nil {
		c.mesh.set(r.ID, secrets)
	}
	return nil
}

func (c *routingChanges) queue(row routing.Change, gone bool) {
	if !gone {
		c.puts = append(c.puts, row)
		return
	}
	key := row.Key()
	c.deletes = append(c.deletes, routing.Change{Gone: &key})
}

// take ends a round and returns the last round's rows.
func (c *routingChanges) take() (updates []state.Update) {
	for i := range c.due {
		updates = append(updates, state.Update{Routing: &c.due[i]})
	}
	renewed, expired := c.certificateChanges()
	// Routes go before their listeners, and listeners before their Gateway.
	slices.Reverse(c.deletes)
	c.due = slices.Concat(renewed, c.puts, c.deletes, expired)
	c.puts = nil
	c.deletes = nil
	return updates
}

func (c *routingChanges) certificateChanges() (renewed, expired []routing.Change) {
	if c.certificates == nil {
		return nil, nil
	}
	next := map[routing.Key]struct{}{}
	for _, change := range c.certificates.Next() {
		delete(c.expired, change.Key())
		if change.Gone != nil {
			next[*change.Gone] = struct{}{}
		} else {
			renewed = append(renewed, change)
		}
	}
	for key := range c.expired {
		expired = append(expired, routing.Change{Gone: &key})
	}
	c.expired = next
	if !c.feed.Gateway {
		return c.mesh.take(c.feed.Certificates, renewed, expired)
	}
	return renewed, expired
}

// hasPending reports whether rows are waiting for another round.
func (c *routingChanges) hasPending() bool { return len(c.due) > 0 || len(c.expired) > 0 }

// waitDerived waits until the ports of the pending routes are in the tables.
func (c *routingChanges) waitDerived(ctx context.Context) {
	namesPorts := func(c routing.Change) bool { return c.Route != nil || c.Listeners != nil }
	if c.feed.Derived == nil || !slices.ContainsFunc(c.due, namesPorts) {
		return
	}
	done := make(chan struct{})
	c.feed.Derived(ctx, func() { close(done) })
	select {
	case <-done:
	case <-ctx.Done():
	}
}
