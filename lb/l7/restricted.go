package l7

import (
	"slices"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
)

// A restricted port has an access control, which only a router enforces. Its
// other connections are reset, including those from before the restriction.

// Reasons for exchange.Record.Local.
const (
	notHTTP        = "access control needs HTTP"
	controlMissing = "access control not loaded"
)

// awaitRestrictions waits for the row of a restricted port, which is sent after
// the port, and reports whether the client may be served.
func (p *proxy) awaitRestrictions(client *exchange.Client) bool {
	return !client.Port.Route().Restricted || p.await(func() bool {
		port, ok := p.table.Frontend(client.Frontend) // The first row replaces the port.
		if ok {
			client.Port = port
		}
		return ok && (!port.Route().Restricted || p.filters.Restricts(port))
	})
}

// isRestricted reports whether a client has connected to a restricted Service port.
func (p *proxy) isRestricted(client *exchange.Client) bool {
	return !p.cfg.Gateway && client.Server == nil && p.filters.Restricts(client.Port)
}

// admitUnrouted reports whether a client may be served without a router. If so,
// resetUnrouted ends the connection when that changes.
func (p *proxy) admitUnrouted(client *exchange.Client) bool {
	if p.cfg.Gateway || client.Server != nil {
		return true
	}
	p.conns.markUnrouted(client.Conn, client.Port) // first, so that no restriction is missed
	return !p.isRestricted(client)
}

// resetUnrouted resets the connections without a router whose port the updates
// have restricted. Idle ones are checked when they resume.
func (p *proxy) resetUnrouted(updates []state.Update) {
	if !slices.ContainsFunc(updates, func(u state.Update) bool {
		return u.Routing != nil && u.Routing.Route != nil && len(u.Routing.Route.RestrictedPorts()) > 0
	}) {
		return
	}
	for _, conn := range p.conns.unroutedAt(p.filters.Restricts) {
		reset(conn)
	}
}

// rejectRestricted counts and resets a connection to a restricted port.
func (p *proxy) rejectRestricted(client *exchange.Client, why string) {
	p.observer.Begin(client.Port, exchange.TCP)
	p.observer.End(&exchange.Record{
		Protocol: exchange.TCP, Client: client, Port: client.Port, GRPC: -1, Began: time.Now(),
		Local: why,
	})
	reset(client.Conn)
}
