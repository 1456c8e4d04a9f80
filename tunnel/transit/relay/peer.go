package relay

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// tcpConnections is the number of connections of a TCP link. A lost segment then
// stalls only some of the node pairs, and each has its own congestion window. A
// pair stays on one: WireGuard hides its flows, so they cannot be spread without
// reordering them.
const tcpConnections = 4

// maxLinks bounds a peer's paths: those of each kind, in both directions, to the
// maximum number of transit nodes, and a replacement for each.
const maxLinks = 2 * 2 * transit.MaxRelays * (tcpConnections + 2)

// lanes returns the number of paths that make up a link.
func (k kind) lanes() int {
	if k == overTCP {
		return tcpConnections
	}
	return 1
}

// peer is a hub's links to one cluster.
type peer struct {
	hub     *hub
	cluster string
	id      uint8
	ctx     context.Context
	cancel  context.CancelFunc

	settings atomic.Pointer[settings]
	dialKeys keyring
	dialers  [kinds]*dialer
	// relays is the number of transit nodes that the peer reports.
	relays atomic.Int32
	// rtt is that of the best link, or of the last one.
	rtt      atomic.Int64
	selector selector
	// presumed is set from presume until the next response to a probe.
	presumed atomic.Bool

	// mu serializes changes of links, which is replaced, not modified.
	mu    sync.Mutex
	links atomic.Pointer[[]*path]

	// busy is set if there was traffic since the last tick.
	busy           atomic.Bool
	sent, received atomic.Uint64
	streams        atomic.Int64

	// detour is set if the peer is behind a hub, and spoke if this cluster is one
	// for it.
	detour atomic.Pointer[detour]
	spoke  atomic.Pointer[spoke]
	gatewayState
	// These are as of the last tick, and only for the hub's ticker.
	reach  reach
	busyAt time.Time
}

type settings struct {
	addresses []string
	transport string
	proxy     *transit.Proxy
	// keys are for dialing, preferred first.
	keys []*grant
}

// allows reports whether the peering permits a kind of link.
func (s *settings) allows(k kind) bool {
	return !((k == overUDP && s.transport == transit.TCP) || (k == overTCP && s.transport == transit.UDP))
}

func newPeer(h *hub, cfg transit.Peer) *peer {
	p := &peer{hub: h, cluster: cfg.Cluster, id: cfg.ID}
	p.ctx, p.cancel = context.WithCancel(h.ctx)
	p.settings.Store(&settings{})
	p.links.Store(new([]*path))
	p.selector.announced.Store(&wire.PingBody{})
	for k := range kinds {
		p.dialers[k] = &dialer{
			peer: p, kind: k, changed: make(chan struct{}, 1), slots: make(chan struct{}, maxAttempts),
		}
		h.tasks.Go(p.dialers[k].run)
	}
	return p
}

func (p *peer) configure(cfg transit.Peer, proxy *transit.Proxy) {
	now := &settings{addresses: cfg.Addresses, transport: cfg.Transport, proxy: proxy}
	for _, secret := range cfg.Keys {
		now.keys = append(now.keys, p.dialKeys.findOrCreate(p.ctx, wire.LinkKey(secret, p.hub.self.Cluster), p))
	}
	before := p.settings.Swap(now)
	p.dialKeys.replace(now.keys)
	if before.transport != now.transport || !slices.Equal(before.addresses, now.addresses) ||
		!slices.Equal(before.keys, now.keys) || !reflect.DeepEqual(before.proxy, now.proxy) {
		for _, d := range p.dialers {
			wait.Notify(d.changed)
		}
	}
}

func (p *peer) close() {
	for _, link := range *p.links.Load() {
		link.close()
	}
	p.cancel()
}

// attach rejects a dialed link that adds nothing, so that redialing through a
// load balancer keeps one link of each kind per transit node.
func (p *peer) attach(link *path) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	links := *p.links.Load()
	s := p.settings.Load()
	p.relays.Store(int32(link.remote.Relays))
	if len(links) >= maxLinks {
		p.hub.drops.add(dropOverLimit, 1)
		return false
	}
	for slices.ContainsFunc(links, func(l *path) bool {
		return duplicates(l, link) && l.viable() && (l.grant == link.grant || slices.Index(s.keys, l.grant) == 0)
	}) {
		link.lane++
	}
	if !s.allows(link.kind) || link.lane >= link.kind.lanes() {
		return false
	}
	p.presume(link, links)
	links = append(slices.Clip(links), link)
	p.links.Store(&links)
	if link.kind != forStreams {
		p.ping(link, time.Now())
	}
	return true
}

// presume lets a new UDP link carry traffic before its first probe is answered,
// if no other can. Its handshake has crossed in both directions, and waiting
// would prolong an outage by one RTT. That happens once per outage, because a
// firewall may pass handshakes only.
func (p *peer) presume(link *path, others []*path) {
	if link.kind != overUDP || slices.ContainsFunc(others, func(l *path) bool {
		return l.kind != forStreams && l.working()
	}) || p.presumed.Swap(true) {
		return
	}
	// A listener has had the session since it sent the welcome.
	link.recordRTT(cmp.Or(link.handshakeRTT, time.Since(link.since)))
	link.up.Store(true)
}

// duplicates reports whether this hub dialed two paths for the same place in a link.
func duplicates(a, b *path) bool { return a.dialed && sameLink(a, b) && a.lane == b.lane }

func sameLink(a, b *path) bool { return a.dialed == b.dialed && a.kind == b.kind && a.id == b.id }

func (p *peer) roundTrip() time.Duration { return time.Duration(p.rtt.Load()) }

func (p *peer) ping(link *path, now time.Time) {
	if tcp, ok := link.carrier.(*tcpCarrier); ok {
		tcp.socket.refresh(now, link.roundTrip())
	}
	body := *p.selector.announced.Load()
	body.Relays, body.Sent = p.hub.greeting().Relays, link.meter.out.load()
	link.ping(now, wire.Encode(body))
	p.queryRoutes(link, now)
}

// pong responds to a ping with this end's counts.
func (p *peer) pong(link *path, run wire.Run) {
	payload := payloadOf(run)
	ping, ok := wire.Decode[wire.PingBody](payload[min(tokenSize, len(payload)):])
	if !ok {
		return
	}
	link.meter.heard.Store(&ping)

	pong := wire.PongBody{Sent: ping.Sent, Received: link.meter.in.load(), Bytes: uint32(link.received.Load())}
	if tcp, ok := link.carrier.(*tcpCarrier); ok {
		pong.Gaps = tcp.socket.refresh(time.Now(), link.roundTrip())
	}
	link.pong(run, wire.Encode(pong))
	p.relays.Store(int32(ping.Relays))
}

// receive stamps frames with the cluster that the link's key belongs to, so a
// peer cannot pose as another.
func (p *peer) receive(link *path, h wire.Header, run wire.Run) {
	switch h.Kind {
	case wire.Ping:
		p.pong(link, run)
	case wire.Pong:
		p.presumed.Store(false)
		if pong, ok := wire.Decode[wire.PongBody](payloadOf(run)[tokenSize:]); ok {
			link.meter.record(pong, link.up.Load())
		}
	case wire.Reach:
		if queries := wire.DecodeQueries(payloadOf(run)); len(queries) > 0 {
			p.answerQueries(link, queries)
		} else if routes := wire.DecodeRoutes(payloadOf(run)); len(routes) > 0 {
			p.learnRoutes(link, routes)
		}
	case wire.Handover:
		p.relayFrames(h, run)
	case wire.Relayed:
		p.receiveRelayed(h, run)
	case wire.Data:
		h.Peer = p.id
		p.received.Add(uint64(len(run.Bytes)))
		p.hub.toNode(h, run, true)
	}
}

func (p *peer) classOf(link *path) class {
	switch {
	case link.kind != overUDP:
		return classTCP
	case p.selector.avoidUDP.Load():
		return classAvoidedUDP
	}
	return classUDP
}

func (p *peer) send(h wire.Header, run wire.Run) {
	mark(&p.busy)
	if d := p.detour.Load(); d != nil {
		d.send(h, run)
		return
	}
	h.Peer = 0
	if best := p.bestLink(h); best == nil {
		p.hub.drops.add(dropNoPath, run.Len())
	} else if best.forward(h, run) {
		p.sent.Add(uint64(len(run.Bytes)))
	}
}

// bestLink returns the link for a pair of nodes, or nil.
func (p *peer) bestLink(h wire.Header) (best *path) {
	var top rank // A link that has never responded stays below this.
	for _, link := range *p.links.Load() {
		if link.kind == forStreams || link.closed() || (h.Kind == wire.Relayed && !link.queried.Load()) {
			continue
		}
		if r := link.rank(h, p.classOf(link), h.Dst); r.above(top) {
			best = link
			top = r
		}
	}
	return best
}

// tick probes the links, closes those that are dead or replaced, and returns
// the best of the rest.
func (p *peer) tick(now time.Time) (best reach) {
	if d := p.detour.Load(); d != nil {
		return d.tick(now)
	}
	links := *p.links.Load()
	s := p.settings.Load()
	if p.busy.Swap(false) {
		p.busyAt = now
	}
	doubt := slices.ContainsFunc(links, (*path).degraded)
	news := p.selectTransport(now, links)
	for i, link := range links {
		if link.kind == forStreams || link.closed() {
			continue
		}
		due := link.tick(now, p.probeInterval(link, now, doubt))
		replaced := slices.ContainsFunc(links[i+1:], func(l *path) bool { return duplicates(l, link) && l.working() })
		if link.expired() || replaced || !s.allows(link.kind) {
			link.close()
			continue
		}
		if due || news {
			p.ping(link, now)
		}
		if r := (reach{class: p.classOf(link), rtt: link.roundTrip()}); link.up.Load() && r.better(best) {
			best = r
		}
	}
	p.dropClosed()
	for _, d := range p.dialers {
		d.tick()
	}
	if transport := best.class.transport(); transport != p.reach.class.transport() {
		p.hub.log.Info("the path to a peer changed", "peer", p.cluster, "transport", cmp.Or(transport, "none"))
	}
	if best.class != classDown {
		p.rtt.Store(int64(best.rtt))
	}
	best.udp = p.selector.quality
	p.reach = best
	if s := p.spoke.Load(); s != nil {
		s.publish(best)
	}
	return best
}

// probeInterval returns the time between probes of a link without traffic. doubt
// is true if another has missed a response.
func (p *peer) probeInterval(link *path, now time.Time, doubt bool) time.Duration {
	switch {
	case slices.Contains(p.selector.testLinks[:], link):
		return tick
	case doubt: // This one may have failed as well.
		return max(tick, p.roundTrip()/4)
	case p.classOf(link) >= p.reach.class && now.Sub(p.busyAt) < busyFor:
		return standbyProbe
	}
	return idleProbe
}

func (p *peer) dropClosed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if links := *p.links.Load(); slices.ContainsFunc(links, (*path).closed) {
		links = slices.DeleteFunc(slices.Clone(links), (*path).closed)
		p.links.Store(&links)
	}
}
