// Package filter is the filter step of all engines: it turns a request into an
// [exchange.Plan] by the rule that matches it.
//
// It holds a proxy's gateway rows, certificates and password hashes. It sends
// requests of its own only to mirrors, authorization servers and token issuers,
// and never reads or writes a client connection.
package filter

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// Config holds the dependencies of [Filters].
type Config struct {
	Table    *balance.Table
	Observer *observe.Observer
	// Dial connects to a backend on behalf of a client.
	Dial func(context.Context, *balance.Endpoint, state.Client) (net.Conn, error)
	// DialWithinShare counts another connection against a client's share of the
	// proxy's sockets. It may be nil.
	DialWithinShare func(client state.Client, dial func() (net.Conn, error)) (net.Conn, error)
	Log             *slog.Logger
}

// Filters is a proxy's routing state. It is safe for concurrent use, but calls
// of Apply must not overlap.
type Filters struct {
	// Index is for lookups only.
	Index *match.Index
	// Names must not change once requests are served.
	Names Names

	cfg          Config
	ctx          context.Context
	certificates certificates
	passwords    passwords
	keySets      keySets
	restrictions restrictions
	backendTLS   backendConfigs
	limiter      limiter
	backends     backendStates
	open         openCounts
	streams      openStreams
	side         sideClient
	warnings     rate.Sometimes

	// rows maps each row to the number of Resets before it was last sent.
	rows       map[routing.Key]int
	generation int
	// secretUses lists the secret rows of each route that has any.
	secretUses     map[routing.Key][]routing.Key
	missingSecrets atomic.Pointer[[]string]
}

// New returns empty state. Mirrored requests end with ctx.
func New(ctx context.Context, cfg Config) *Filters {
	f := &Filters{Index: match.NewIndex(), cfg: cfg, ctx: ctx, rows: map[routing.Key]int{}}
	f.secretUses = map[routing.Key][]routing.Key{}
	f.keySets.uses = map[routing.Key][]keyUse{}
	f.side.dial = cfg.Dial
	f.warnings.Interval = time.Second
	f.Names = Names{Lookup: lookupHost, NodeLocal: isNodeLocal}
	context.AfterFunc(ctx, f.side.close)
	return f
}

// Apply applies the routing updates and ignores the rest. Rows from before a
// Reset keep serving until Synced.
func (f *Filters) Apply(updates []state.Update) {
	recheck := len(f.secretProblems()) > 0
	for i := range updates {
		switch u := &updates[i]; {
		case u.Reset:
			f.generation++
		case u.Synced:
			recheck = true
			f.keepUsedSecrets()
			for key, generation := range f.rows {
				if generation != f.generation {
					f.apply(routing.Change{Gone: &key})
				}
			}
		case u.Routing != nil:
			f.apply(*u.Routing)
		}
	}

	if recheck {
		f.findMissingSecrets()
	}
}

func (f *Filters) apply(c routing.Change) {
	key := c.Key()
	f.rows[key] = f.generation
	if c.Gone != nil {
		delete(f.rows, key)
	}

	if f.applySecrets(key, c) {
		return
	}

	if key.Table == routing.Routes {
		f.backends.set(key.ID, c.Route, f.cfg.Table)
	}

	adopted := f.newParents(c.Route)
	f.Index.Apply(c)
	f.keySets.noteUses(key, c)
	f.restrictions.apply(c)
	f.streams.recheck(c)
	for _, p := range adopted {
		f.reconnect(p)
	}

	if key.Table == routing.Routes {
		f.cfg.Observer.KeepRules(key.ID, func(name string) bool {
			return c.Route != nil && slices.ContainsFunc(c.Route.Rules, func(r routing.Rule) bool {
				return r.Name == name
			})
		})
	}

	if key.Table == routing.Gateways && c.Gone != nil {
		f.cfg.Observer.ForgetParent(key.ID)
	}
}

// newParents returns the Service ports of which r is the first route.
func (f *Filters) newParents(r *routing.Route) (ports []routing.ServicePort) {
	if r == nil {
		return nil
	}
	for _, p := range r.Parents {
		if p.Service != (routing.ServicePort{}) && !f.Index.IsParent(p.Service) {
			ports = append(ports, p.Service)
		}
	}
	return ports
}

// reconnect makes a port's clients reconnect gracefully, by replacing the port.
// Their connections have no router, and a gRPC channel would never get one.
func (f *Filters) reconnect(p routing.ServicePort) {
	for _, port := range f.cfg.Table.Ports() {
		if key := port.Key(); key.Service == p.Service && key.Port == p.Port && key.Protocol == l4.TCP {
			f.cfg.Table.Apply([]state.Update{{RouteGone: &key}, {Route: port.Route()}})
		}
	}
}

// Problems describes the access controls that lack a secret row or their keys.
func (f *Filters) Problems() problem.List {
	return slices.Concat(f.secretProblems(), f.keySets.problems())
}

// warn logs at most once a second, since clients decide how often it is called.
func (f *Filters) warn(message string, args ...any) {
	f.warnings.Do(func() { f.cfg.Log.Warn(message, args...) })
}
