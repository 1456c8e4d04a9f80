package relay

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// maxLinks bounds a peer's links: each kind, in both directions, to the maximum
// number of transit nodes, with room for replacements.
const maxLinks = 128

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

	// mu serializes changes of links, which is replaced, not modified.
	mu    sync.Mutex
	links atomic.Pointer[[]*path]

	// busy is set if there was traffic since the last tick.
	busy           atomic.Bool
	sent, received atomic.Uint64
	streams        atomic.Int64
	// These are as of the last tick, and only for the hub's ticker.
	class  class
	busyAt time.Time
}

type settings struct {
	addresses []string
	transport string
	// keys are for dialing, preferred first.
	keys []*grant
}

// allows reports whether the peering permits a kind of link.
func (s *settings) allows(k kind) bool {
	return !(k == overUDP && s.transport == transit.TCP || k == overTCP && s.transport == transit.UDP)
}

func newPeer(h *hub, cfg transit.Peer) *peer {
	p := &peer{hub: h, cluster: cfg.Cluster, id: cfg.ID}
	p.ctx, p.cancel = context.WithCancel(h.ctx)
	p.settings.Store(&settings{})
	p.links.Store(new([]*path))
	for k := range kinds {
		p.dialers[k] = &dialer{
			peer: p, kind: k, changed: make(chan struct{}, 1), slots: make(chan struct{}, maxAttempts),
		}
		h.tasks.Go(p.dialers[k].run)
	}
	return p
}

func (p *peer) configure(cfg transit.Peer) {
	now := &settings{addresses: cfg.Addresses, transport: cfg.Transport}
	for _, secret := range cfg.Keys {
		now.keys = append(now.keys, p.dialKeys.findOrCreate(p.ctx, wire.LinkKey(secret, p.hub.self.Cluster), p))
	}
	before := p.settings.Swap(now)
	p.dialKeys.replace(now.keys)
	if before.transport != now.transport || !slices.Equal(before.addresses, now.addresses) ||
		!slices.Equal(before.keys, now.keys) {
		for _, d := range p.dialers {
			wake(d.changed)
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
	links, s := *p.links.Load(), p.settings.Load()
	p.relays.Store(int32(link.remote.Relays))
	if len(links) >= maxLinks {
		p.hub.drops.add(dropOverLimit, 1)
		return false
	}
	if !s.allows(link.kind) || slices.ContainsFunc(links, func(l *path) bool {
		return duplicates(l, link) && l.viable() && (l.grant == link.grant || slices.Index(s.keys, l.grant) == 0)
	}) {
		return false
	}
	links = append(slices.Clip(links), link)
	p.links.Store(&links)
	if link.kind != forStreams {
		p.ping(link, time.Now())
	}
	return true
}

// duplicates reports whether this hub dialed two links of one kind to one node.
func duplicates(a, b *path) bool { return a.dialed && b.dialed && a.kind == b.kind && a.id == b.id }

func (p *peer) ping(link *path, now time.Time) { link.ping(now, []byte{p.hub.greeting().Relays}) }

// receive stamps frames with the cluster that the link's key belongs to, so a
// peer cannot pose as another.
func (p *peer) receive(link *path, h wire.Header, run wire.Run) {
	switch h.Kind {
	case wire.Ping:
		if body := link.pong(run, nil); len(body) > 0 {
			p.relays.Store(int32(body[0]))
		}
	case wire.Data:
		h.Peer = p.id
		p.received.Add(uint64(len(run.Bytes)))
		p.hub.toNode(h, run, true)
	}
}

func classOf(link *path) class {
	if link.kind == overUDP {
		return classUDP
	}
	return classTCP
}

func (p *peer) send(h wire.Header, run wire.Run) {
	mark(&p.busy)
	var best *path
	var top rank // A link that has never responded stays below this.
	for _, link := range *p.links.Load() {
		if link.kind == forStreams || link.closed() {
			continue
		}
		if r := link.rank(h, classOf(link), h.Dst); r.above(top) {
			best, top = link, r
		}
	}
	h.Peer = 0
	if best == nil {
		p.hub.drops.add(dropNoPath, run.Len())
	} else if best.forward(h, run) {
		p.sent.Add(uint64(len(run.Bytes)))
	}
}

// tick probes the links, closes those that are dead or replaced, and returns
// the best of the rest.
func (p *peer) tick(now time.Time) (best reach) {
	links, s := *p.links.Load(), p.settings.Load()
	if p.busy.Swap(false) {
		p.busyAt = now
	}
	doubt := slices.ContainsFunc(links, (*path).degraded)
	for i, link := range links {
		if link.kind == forStreams || link.closed() {
			continue
		}
		interval := idleProbe
		switch {
		case doubt: // The others may have failed as well.
			interval = tick
		case classOf(link) >= p.class && now.Sub(p.busyAt) < busyFor:
			interval = standbyProbe
		}
		due := link.tick(now, interval)
		rtt, silent := link.state()
		replaced := slices.ContainsFunc(links[i+1:], func(l *path) bool {
			return duplicates(l, link) && l.up.Load() && !l.closed()
		})
		if silent > closeAfter || replaced || !s.allows(link.kind) {
			link.close()
			continue
		}
		if due {
			p.ping(link, now)
		}
		if c := classOf(link); link.up.Load() && (c > best.class || c == best.class && rtt < best.rtt) {
			best = reach{c, rtt}
		}
	}
	p.dropClosed()
	for _, d := range p.dialers {
		d.tick()
	}
	if best.class != p.class {
		p.hub.log.Info("the path to a peer changed",
			"peer", p.cluster, "transport", cmp.Or(best.class.transport(), "none"))
	}
	p.class = best.class
	return best
}

func (p *peer) dropClosed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if links := *p.links.Load(); slices.ContainsFunc(links, (*path).closed) {
		links = slices.DeleteFunc(slices.Clone(links), (*path).closed)
		p.links.Store(&links)
	}
}
