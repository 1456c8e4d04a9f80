package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/cilium/statedb"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/inspectkeys"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/policy"
)

const (
	// A line ends after feedLine updates or feedLineBytes, so that its reader can
	// bound what it reads. One update may have megabytes.
	feedLine, feedLineBytes = 1000, 256 << 10
	// feedPatience is how long a proxy may take to read a line before it is cut off: it comes again, and gets the whole state.
	feedPatience = 10 * time.Second
	// feedReadyPause is the time between two looks whether the tables are whole, rttInterval between two looks at round trips.
	feedReadyPause = 20 * time.Millisecond
	rttInterval    = time.Second
	// ownRTT is taken for the round trip within this cluster.
	ownRTT = 100 * time.Microsecond
	// rttChange is the part by which a round trip has to change to be told again.
	rttChange = 0.2
)

// Feed streams the desired L7 state to proxies.
type Feed struct {
	Tables *table.Tables
	Self   state.Self
	// Ready reports whether the tables are complete enough to send to a client. A
	// client that already has state (knows) must not receive empty state after an
	// agent restart or etcd data loss. For a client without state, partial data
	// is better than none.
	Ready func(knows bool) bool
	// RTTs returns the known RTTs to other clusters.
	RTTs func() map[string]time.Duration
	// Derived calls done once the derived tables reflect the current gateway
	// routes. It may be nil.
	Derived func(ctx context.Context, done func())
	// Gateway selects the gateway proxy's state, which has listeners and
	// Certificates instead of frontends, pods and policies.
	Gateway      bool
	Certificates *gatewayrows.Certificates
	// Keys supplies those for TLS inspection. It is only set for a feed on the pods'
	// proxy's own socket.
	Keys *inspectkeys.Keeper
}

// SelfOf returns the description of a node that is sent to proxies.
func SelfOf(n identity.Node) state.Self {
	self := state.Self{Cluster: n.Cluster, Node: n.Name, Priority: identity.ProxyTag, Mark: identity.ProxyTag, HostIdentity: uint32(identity.Host)}
	self.WorldIdentity, self.Pods, self.Sources = uint32(identity.World), n.PodCIDRs, n.PodSides()
	if n.Numbered() { // Any client may be a pod that the proxy has not heard of yet.
		self.Pods = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	}
	return self
}

// ServeHTTP streams updates until the client disconnects or reads too slowly.
func (f *Feed) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	// Who asked and does not read holds nobody up at the end.
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	err := f.run(r.Context(), r.URL.Query().Has(state.Knows), func(updates []state.Update) error {
		for len(updates) > 0 {
			line, n, err := encodeLine(updates)
			if err != nil {
				return err
			}
			if err := out.SetWriteDeadline(time.Now().Add(feedPatience)); err != nil {
				return err
			}
			if _, err := w.Write(line); err != nil {
				return err
			}
			updates = updates[n:]
		}
		return errors.Join(out.Flush(), out.SetWriteDeadline(time.Time{}))
	})
	if err != nil && r.Context().Err() == nil {
		panic(http.ErrAbortHandler) // so that the reader does not take it for an end
	}
}

// encodeLine returns a line with the first n updates.
func encodeLine(updates []state.Update) (line []byte, n int, err error) {
	line = append(line, '[')
	for ; n < min(len(updates), feedLine) && len(line) < feedLineBytes; n++ {
		update, err := json.Marshal(&updates[n])
		if err != nil {
			return nil, 0, err
		}
		line = append(append(line, update...), ',')
	}
	return append(line[:len(line)-1], "]\n"...), n, nil
}

// run sends the whole state and then what changes, until ctx ends or send fails.
func (f *Feed) run(ctx context.Context, knows bool, send func([]state.Update) error) error {
	first := []state.Update{{Reset: true}, {Self: &f.Self}}
	for !f.Ready(knows) || !knows && f.Keys != nil && !f.Keys.Ready() {
		if len(first) > 0 { // The reader sees at once that there is an agent.
			if err := send(first); err != nil {
				return err
			}
			first = nil
		}
		select {
		case <-time.After(feedReadyPause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return f.follow(ctx, first, send)
}

// follow sends updates, the tables' contents and then their changes.
func (f *Feed) follow(ctx context.Context, updates []state.Update, send func([]state.Update) error) error {
	c, rows, keys := f.changes(), f.routingChanges(), &keyChanges{feed: f}
	defer rows.close()
	var look time.Time // when round trips are looked at next
	round, synced := 0, false
	return table.NewFollow(f.Tables, slices.Concat(c.inputs(&updates), rows.inputs(), keys.inputs())...).Run(ctx, func(statedb.ReadTxn) (time.Time, error) {
		now := time.Now()
		if !now.Before(look) {
			updates = append(updates, c.clusters(f.RTTs())...)
			look = now.Add(rttInterval)
		}
		updates = append(append(updates, keys.take()...), rows.take()...)
		if round++; !synced && (round > 1 || !rows.held()) {
			updates, synced = append(updates, state.Update{Synced: true}), true
		}
		if len(updates) > 0 {
			if err := send(updates); err != nil {
				return look, err
			}
			updates = nil
		}
		if !rows.held() {
			return look, nil
		}
		rows.settle(ctx)
		return now, nil
	})
}

// l7Changes turns changes of tables into updates for one reader. It keeps what that reader has been told, as a row may be written again as it was.
type l7Changes struct {
	feed *Feed

	toldFrontends map[lb.FrontendKey]lb.Frontend
	toldRoutes    map[lb.PortKey]lb.Route
	toldTargets   map[lb.PortKey]map[lb.TargetKey]lb.Target // of each port that has a route
	toldClients   map[string]map[netip.Addr]state.Client    // by endpoint
	toldRTT       map[string]time.Duration
}

func (f *Feed) changes() *l7Changes {
	return &l7Changes{
		feed: f, toldFrontends: map[lb.FrontendKey]lb.Frontend{}, toldRoutes: map[lb.PortKey]lb.Route{},
		toldTargets: map[lb.PortKey]map[lb.TargetKey]lb.Target{}, toldClients: map[string]map[netip.Addr]state.Client{}, toldRTT: map[string]time.Duration{},
	}
}

// inputs add what changes to updates.
func (c *l7Changes) inputs(updates *[]state.Update) []table.Input {
	t := c.feed.Tables
	tell := func(u state.Update) { *updates = append(*updates, u) }
	routed := table.Each(t.RoutedPorts, func(read statedb.ReadTxn, r lb.RoutedPort, _ bool) error { c.port(read, r.Port, tell); return nil })
	targets := table.Each(t.Targets, func(_ statedb.ReadTxn, t lb.Target, gone bool) error { c.target(t, gone, tell); return nil })
	if c.feed.Gateway {
		return []table.Input{routed, targets}
	}
	return []table.Input{
		table.Each(t.Sets, func(_ statedb.ReadTxn, s *policy.Set, gone bool) error {
			if gone {
				tell(state.Update{SetGone: &s.ID})
			} else {
				tell(state.Update{Set: s})
			}
			return nil
		}),
		table.Each(t.Routes, func(read statedb.ReadTxn, r lb.Route, _ bool) error { c.port(read, r.Port, tell); return nil }),
		routed,
		targets,
		table.Each(t.Frontends, func(_ statedb.ReadTxn, f lb.Frontend, gone bool) error { c.frontend(f, gone, tell); return nil }),
		table.Each(t.Endpoints, func(_ statedb.ReadTxn, e identity.Endpoint, gone bool) error { c.endpoint(e, gone, tell); return nil }),
	}
}

// port sends a port's configuration, if the reader needs it for an L7 frontend
// or for a route.
func (c *l7Changes) port(txn statedb.ReadTxn, key lb.PortKey, tell func(state.Update)) {
	t, use := c.feed.Tables, lb.MeshBackend
	if c.feed.Gateway {
		use = lb.GatewayBackend
	} else if row, _, ok := t.Routes.Get(txn, t.Routes.ByKey(key.String())); ok {
		c.route(txn, row.Object, false, tell)
		return
	}
	if row, _, ok := t.RoutedPorts.Get(txn, t.RoutedPorts.ByKey(key.String())); ok && row.Object.Use&use != 0 {
		c.route(txn, row.Object.Route, false, tell)
		return
	}
	c.route(txn, lb.Route{Port: key}, true, tell)
}

// route tells of a route; with a new one come the port's targets, which were of no interest before.
func (c *l7Changes) route(txn statedb.ReadTxn, r lb.Route, gone bool, tell func(state.Update)) {
	old, told := c.toldRoutes[r.Port]
	if gone {
		if told {
			for key := range c.toldTargets[r.Port] {
				tell(state.Update{TargetGone: &key})
			}
			delete(c.toldTargets, r.Port)
			delete(c.toldRoutes, r.Port)
			tell(state.Update{RouteGone: &r.Port})
		}
		return
	}
	if told && reflect.DeepEqual(old, r) {
		return
	}
	c.toldRoutes[r.Port] = r
	tell(state.Update{Route: &r})
	if told {
		return
	}
	c.toldTargets[r.Port] = map[lb.TargetKey]lb.Target{}
	for _, row := range c.feed.Tables.TargetsOf(txn, r.Port.Service) {
		c.target(row.Object, false, tell)
	}
}

func (c *l7Changes) target(t lb.Target, gone bool, tell func(state.Update)) {
	ofPort, routed := c.toldTargets[t.Port]
	if !routed {
		return
	}
	old, told := ofPort[t.TargetKey]
	switch {
	case gone && told:
		delete(ofPort, t.TargetKey)
		tell(state.Update{TargetGone: &t.TargetKey})
	case !gone && (!told || old != t):
		ofPort[t.TargetKey] = t
		tell(state.Update{Target: &t})
	}
}

func (c *l7Changes) frontend(f lb.Frontend, gone bool, tell func(state.Update)) {
	old, told := c.toldFrontends[f.FrontendKey]
	switch {
	case (gone || !f.L7) && told:
		delete(c.toldFrontends, f.FrontendKey)
		tell(state.Update{FrontendGone: &f.FrontendKey})
	case !gone && f.L7 && (!told || !table.Equal(old, f)):
		c.toldFrontends[f.FrontendKey] = f
		tell(state.Update{Frontend: &f})
	}
}

func (c *l7Changes) endpoint(e identity.Endpoint, gone bool, tell func(state.Update)) {
	now := map[netip.Addr]state.Client{}
	if !gone {
		for _, a := range e.Addresses() {
			now[a] = state.Client{Address: a, Identity: uint32(e.Identity), Endpoint: e.ID()}
		}
	}
	before := c.toldClients[e.ID()]
	for a := range before {
		if _, still := now[a]; !still && !c.othersClient(e.ID(), a) {
			tell(state.Update{ClientGone: &a})
		}
	}
	for a, client := range now {
		if before[a] != client {
			tell(state.Update{Client: &client})
		}
	}
	if c.toldClients[e.ID()] = now; gone {
		delete(c.toldClients, e.ID())
	}
}

// othersClient tells whether an address has been given to another pod already: then that it was this one's is past.
func (c *l7Changes) othersClient(endpoint string, a netip.Addr) bool {
	for other, clients := range c.toldClients {
		if _, has := clients[a]; has && other != endpoint {
			return true
		}
	}
	return false
}

// clusters returns round trips that have changed enough to be told.
func (c *l7Changes) clusters(rtts map[string]time.Duration) (updates []state.Update) {
	tell := func(name string, rtt time.Duration) {
		old, told := c.toldRTT[name]
		if diff := (rtt - old).Abs(); told && float64(diff) <= rttChange*float64(old) {
			return
		}
		c.toldRTT[name] = rtt
		updates = append(updates, state.Update{Cluster: &state.Cluster{Name: name, RTT: rtt}})
	}
	tell(c.feed.Self.Cluster, ownRTT)
	for name, rtt := range rtts {
		if name != c.feed.Self.Cluster && rtt > 0 {
			tell(name, rtt)
		}
	}
	for name := range c.toldRTT {
		if _, known := rtts[name]; !known && name != c.feed.Self.Cluster && c.toldRTT[name] != 0 {
			tell(name, 0)
		}
	}
	return updates
}
