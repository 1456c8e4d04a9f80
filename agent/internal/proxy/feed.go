package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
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
	// A line ends after maxLineUpdates updates or maxLineBytes, so that the
	// reader can bound its buffer. A single update may have megabytes.
	maxLineUpdates, maxLineBytes = 1000, 256 << 10
	// feedTimeout is how long a proxy may take to read a line before it is
	// disconnected. It then reconnects and gets the full state.
	feedTimeout = 10 * time.Second
	// readyPollInterval is the time between checks of whether the tables are
	// synced, and rttInterval the time between checks of the RTTs.
	readyPollInterval = 20 * time.Millisecond
	rttInterval       = time.Second
	// localRTT is the RTT that is assumed within this cluster.
	localRTT = 100 * time.Microsecond
	// rttChangeThreshold is the relative change at which an RTT is sent again.
	rttChangeThreshold = 0.2
)

// Feed streams the desired L7 state to proxies.
type Feed struct {
	Tables *table.Tables
	Self   state.Self
	// Ready reports whether the tables are complete enough to send to a client.
	// A client that already has state must not receive empty state after an
	// agent restart or etcd data loss. For a client without state, partial data
	// is better than none.
	Ready func(hasState bool) bool
	// Partial, if set, reports whether the tables can update a client that has
	// state although they are not Ready. It keeps the state that they lack.
	Partial func() bool
	// RTTs returns the known RTTs to other clusters.
	RTTs func() map[string]time.Duration
	// Derived calls done once the derived tables reflect the current gateway
	// routes. It may be nil.
	Derived func(ctx context.Context, done func())
	// Gateway selects the gateway proxy's state, which has listeners instead of
	// frontends and pods, and only its own policies.
	Gateway bool
	// Policies, if set, follows the gateway proxy's policies for one reader. It returns the
	// inputs, and a function for each round's updates.
	Policies func() ([]table.Input, func() []policy.GatewayUpdate)
	// Certificates supplies the secret rows. It is only set for a feed on a proxy's
	// own socket. The pods' proxy gets only those that its routes use.
	Certificates *gatewayrows.Certificates
	// Keys supplies those for TLS inspection. It is only set for a feed on the pods'
	// proxy's own socket.
	Keys *inspectkeys.Keyring
	// Readers, if set, tracks the streams.
	Readers *Readers
}

// SelfOf returns the description of a node that is sent to proxies.
func SelfOf(n identity.Node) state.Self {
	self := state.Self{
		Cluster: n.Cluster, Node: n.Name, Priority: identity.ProxyTag,
		HostIdentity: uint32(identity.Host), ClusterID: uint8(n.ClusterID),
	}
	self.WorldIdentity, self.Pods, self.Sources = uint32(identity.World), n.PodCIDRs, n.PodSides()
	if n.Numbered() { // Any client may be a pod that the proxy has not heard of yet.
		self.Pods = []netip.Prefix{
			netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0),
		}
	}
	return self
}

// ServeHTTP streams updates until the client disconnects or reads too slowly.
func (f *Feed) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	// Unblock the write to a stalled client when the request is canceled.
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	err := f.run(r.Context(), r.URL.Query().Has(state.Knows), func(updates []state.Update) error {
		for len(updates) > 0 {
			line, n, err := encodeLine(updates)
			if err != nil {
				return err
			}
			if err := out.SetWriteDeadline(time.Now().Add(feedTimeout)); err != nil {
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
		panic(http.ErrAbortHandler) // so that the reader does not see a clean EOF
	}
}

// encodeLine returns a line with the first n updates.
func encodeLine(updates []state.Update) (line []byte, n int, err error) {
	line = append(line, '[')
	for ; n < min(len(updates), maxLineUpdates) && len(line) < maxLineBytes; n++ {
		update, err := json.Marshal(&updates[n])
		if err != nil {
			return nil, 0, err
		}
		line = append(append(line, update...), ',')
	}
	return append(line[:len(line)-1], "]\n"...), n, nil
}

// run sends the full state and then its changes, until ctx is done or send fails.
func (f *Feed) run(ctx context.Context, hasState bool, send func([]state.Update) error) error {
	first := []state.Update{{Reset: true}, {Self: &f.Self}}
	ready := func() bool { return f.Ready(hasState) && (hasState || f.Keys == nil || f.Keys.Ready()) }
	for !ready() {
		if hasState && f.Partial != nil && f.Partial() {
			return f.stream(ctx, first, ready, send)
		}
		if len(first) > 0 { // Let the reader know right away that an agent is there.
			if err := send(first); err != nil {
				return err
			}
			first = nil
		}
		select {
		case <-time.After(readyPollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return f.stream(ctx, first, nil, send)
}

// stream sends the given updates, the tables' contents and then their changes.
// If ready is not nil, Synced waits until it returns true.
func (f *Feed) stream(
	ctx context.Context, updates []state.Update, ready func() bool, send func([]state.Update) error,
) error {
	c := f.newL7Changes()
	rows := f.newRoutingChanges()
	keys := &keyChanges{feed: f}
	defer rows.close()
	var nextRTTCheck time.Time
	round := 0
	synced := false
	inputs := slices.Concat(c.inputs(&updates), rows.inputs(), rows.confined.inputs(rows.queue), keys.inputs())
	policies := func() []policy.GatewayUpdate { return nil }
	if f.Policies != nil {
		var more []table.Input
		more, policies = f.Policies()
		inputs = append(inputs, more...)
	}

	follow := table.NewFollow(f.Tables, inputs...)
	ended := make(chan struct{})
	defer close(ended)
	defer f.Readers.remove(follow)
	return follow.Run(ctx, func(statedb.ReadTxn) (time.Time, error) {
		now := time.Now()
		if !now.Before(nextRTTCheck) {
			updates = append(updates, c.rttUpdates(f.RTTs())...)
			nextRTTCheck = now.Add(rttInterval)
		}
		for _, u := range policies() {
			updates = append(updates, state.Update{GatewayPolicy: &u})
		}
		updates = append(append(updates, keys.take()...), rows.take()...)
		next := nextRTTCheck
		if ready == nil {
			round++
			if !synced && (round > 1 || !rows.hasPending()) {
				updates = append(updates, state.Update{Synced: true})
				synced = true
			}
		} else if ready() {
			ready = nil
			next = now // Synced follows in a round that reads the complete tables.
		}
		if len(updates) > 0 {
			if err := send(updates); err != nil {
				return nextRTTCheck, err
			}
			updates = nil
		}
		if synced { // Until then, the proxy keeps targets that the tables may lack.
			f.Readers.add(follow, ended)
		}
		if !rows.hasPending() {
			return next, nil
		}
		rows.waitDerived(ctx)
		return now, nil
	})
}

// l7Changes converts table changes to updates for one reader. It remembers the
// values it has sent, because a row may be rewritten unchanged.
type l7Changes struct {
	feed *Feed

	sentFrontends map[lb.FrontendKey]lb.Frontend
	sentRoutes    map[lb.PortKey]lb.Route
	sentTargets   map[lb.PortKey]map[lb.TargetKey]lb.Target // of each port that has a route
	sentClients   map[string]map[netip.Addr]state.Client    // by endpoint
	sentRTTs      map[string]time.Duration
}

func (f *Feed) newL7Changes() *l7Changes {
	return &l7Changes{
		feed: f, sentFrontends: map[lb.FrontendKey]lb.Frontend{}, sentRoutes: map[lb.PortKey]lb.Route{},
		sentTargets: map[lb.PortKey]map[lb.TargetKey]lb.Target{}, sentClients: map[string]map[netip.Addr]state.Client{},
		sentRTTs: map[string]time.Duration{},
	}
}

// inputs returns the table watchers, which append to updates.
func (c *l7Changes) inputs(updates *[]state.Update) []table.Input {
	t := c.feed.Tables
	emit := func(u state.Update) { *updates = append(*updates, u) }
	routed := table.Each(t.RoutedPorts,
		func(read statedb.ReadTxn, r lb.RoutedPort, _ bool) error { c.port(read, r.Port, emit); return nil })
	targets := table.Each(t.Targets,
		func(_ statedb.ReadTxn, t lb.Target, gone bool) error { c.target(t, gone, emit); return nil })
	if c.feed.Gateway {
		return []table.Input{routed, targets}
	}
	return []table.Input{
		table.Each(t.Sets, func(_ statedb.ReadTxn, s *policy.Set, gone bool) error {
			if gone {
				emit(state.Update{SetGone: &s.ID})
			} else {
				emit(state.Update{Set: s})
			}
			return nil
		}),
		table.Each(t.Routes,
			func(read statedb.ReadTxn, r lb.Route, _ bool) error { c.port(read, r.Port, emit); return nil }),
		routed,
		targets,
		table.Each(t.Frontends,
			func(_ statedb.ReadTxn, f lb.Frontend, gone bool) error { c.frontend(f, gone, emit); return nil }),
		table.Each(t.Endpoints, func(read statedb.ReadTxn, e identity.Endpoint, gone bool) error {
			c.endpoint(read, e, gone, emit)
			return nil
		}),
		table.Each(t.Peers, func(read statedb.ReadTxn, _ table.Peer, _ bool) error {
			for e := range t.Endpoints.Objects(read) {
				c.endpoint(read, e, false, emit)
			}
			return nil
		}),
	}
}

// port sends a port's configuration, if the reader needs it for an L7 frontend
// or for a route.
func (c *l7Changes) port(txn statedb.ReadTxn, key lb.PortKey, emit func(state.Update)) {
	t := c.feed.Tables
	use := lb.MeshBackend
	if c.feed.Gateway {
		use = lb.GatewayBackend
	} else if row, _, ok := t.Routes.Get(txn, t.Routes.ByKey(key.String())); ok {
		c.route(txn, row.Object, false, emit)
		return
	}
	if row, _, ok := t.RoutedPorts.Get(txn, t.RoutedPorts.ByKey(key.String())); ok && row.Object.Use&use != 0 {
		c.route(txn, row.Object.Route, false, emit)
		return
	}
	c.route(txn, lb.Route{Port: key}, true, emit)
}

// route sends a route. A new route is followed by its port's targets, which the
// reader did not need before.
func (c *l7Changes) route(txn statedb.ReadTxn, r lb.Route, gone bool, emit func(state.Update)) {
	old, sent := c.sentRoutes[r.Port]
	if gone {
		if sent {
			for key := range c.sentTargets[r.Port] {
				emit(state.Update{TargetGone: &key})
			}
			delete(c.sentTargets, r.Port)
			delete(c.sentRoutes, r.Port)
			emit(state.Update{RouteGone: &r.Port})
		}
		return
	}
	if sent && reflect.DeepEqual(old, r) {
		return
	}
	c.sentRoutes[r.Port] = r
	emit(state.Update{Route: &r})
	if sent {
		return
	}
	c.sentTargets[r.Port] = map[lb.TargetKey]lb.Target{}
	for _, row := range c.feed.Tables.TargetsOf(txn, r.Port.Service) {
		c.target(row.Object, false, emit)
	}
}

func (c *l7Changes) target(t lb.Target, gone bool, emit func(state.Update)) {
	ofPort, routed := c.sentTargets[t.Port]
	if !routed {
		return
	}
	old, sent := ofPort[t.TargetKey]
	switch {
	case gone && sent:
		delete(ofPort, t.TargetKey)
		emit(state.Update{TargetGone: &t.TargetKey})
	case !gone && (!sent || old != t):
		ofPort[t.TargetKey] = t
		emit(state.Update{Target: &t})
	}
}

func (c *l7Changes) frontend(f lb.Frontend, gone bool, emit func(state.Update)) {
	old, sent := c.sentFrontends[f.FrontendKey]
	switch {
	case (gone || !f.L7) && sent:
		delete(c.sentFrontends, f.FrontendKey)
		emit(state.Update{FrontendGone: &f.FrontendKey})
	case !gone && f.L7 && (!sent || !table.Equal(old, f)):
		c.sentFrontends[f.FrontendKey] = f
		emit(state.Update{Frontend: &f})
	}
}

// hiddenFrom returns a pod's state.Client.HiddenFrom.
func (c *l7Changes) hiddenFrom(txn statedb.ReadTxn, e identity.Endpoint) string {
	var clusters []string
	for peer := range c.feed.Tables.Peers.Objects(txn) {
		if !peer.Scope.Export.Has(e.Namespace) {
			clusters = append(clusters, peer.Name)
		}
	}
	return strings.Join(clusters, ",")
}

func (c *l7Changes) endpoint(txn statedb.ReadTxn, e identity.Endpoint, gone bool, emit func(state.Update)) {
	now := map[netip.Addr]state.Client{}
	if !gone {
		for _, a := range e.Addresses() {
			now[a] = state.Client{
				Address: a, Identity: uint32(e.Identity), Endpoint: e.ID(), Workload: e.Workload,
				HiddenFrom: c.hiddenFrom(txn, e),
			}
		}
	}
	before := c.sentClients[e.ID()]
	for a := range before {
		if _, still := now[a]; !still && !c.reassigned(e.ID(), a) {
			emit(state.Update{ClientGone: &a})
		}
	}
	for a, client := range now {
		if before[a] != client {
			emit(state.Update{Client: &client})
		}
	}
	c.sentClients[e.ID()] = now
	if gone {
		delete(c.sentClients, e.ID())
	}
}

// reassigned reports whether an address already belongs to another pod, in
// which case it must not be deleted.
func (c *l7Changes) reassigned(endpoint string, a netip.Addr) bool {
	for other, clients := range c.sentClients {
		if _, has := clients[a]; has && other != endpoint {
			return true
		}
	}
	return false
}

// rttUpdates returns updates for the RTTs that have changed significantly.
func (c *l7Changes) rttUpdates(rtts map[string]time.Duration) (updates []state.Update) {
	emit := func(name string, rtt time.Duration) {
		old, sent := c.sentRTTs[name]
		if diff := (rtt - old).Abs(); sent && float64(diff) <= rttChangeThreshold*float64(old) {
			return
		}
		c.sentRTTs[name] = rtt
		updates = append(updates, state.Update{Cluster: &state.Cluster{Name: name, RTT: rtt}})
	}
	emit(c.feed.Self.Cluster, localRTT)
	for name, rtt := range rtts {
		if name != c.feed.Self.Cluster && rtt > 0 {
			emit(name, rtt)
		}
	}
	for name := range c.sentRTTs {
		if _, known := rtts[name]; !known && name != c.feed.Self.Cluster && c.sentRTTs[name] != 0 {
			emit(name, 0)
		}
	}
	return updates
}
