package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/wire"
)

// A node waits this long for a transit node's welcome, at first and at most.
const firstHelloWait, longestHelloWait = 100 * time.Millisecond, time.Second

// quickHellos is how many hellos a new uplink sends before it backs off. When a
// whole cluster starts, the transit nodes may be a moment behind.
const quickHellos = 20

// remote names a peer's node in frames.
type remote struct {
	peer uint8
	node wire.NodeID
}

// routes is an edge's configuration. It is replaced, not modified.
type routes struct {
	byNumber map[uint32]remote
	numbers  map[remote]uint32
	uplinks  []*uplink
}

// edge connects a WireGuard device to the cluster's transit nodes.
type edge struct {
	self  transit.Self
	id    wire.NodeID
	idle  time.Duration
	port  *port
	drops *drops
	// deliver receives frames for a local slot from a loopback endpoint address.
	deliver func(from netip.Addr, slot uint8, run wire.Run)

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	routes atomic.Pointer[routes]
	// used marks the peers that were sent to since the last tick, and usedAt is
	// the last such tick, as from clock.
	used   [256]atomic.Bool
	usedAt [256]int64
	held   heldHandshakes
}

// newEdge opens an edge for a WireGuard slot or wire.AnySlot. The caller must
// poll its port.
func newEdge(
	self transit.Self, slot uint8, batch int, d *drops, deliver func(netip.Addr, uint8, wire.Run),
) (*edge, error) {
	socket, err := listenUDP(nil, "udp", netip.AddrPortFrom(self.Address, 0).String(), "", batch)
	if err != nil {
		return nil, fmt.Errorf("open a socket to the transit nodes: %w", err)
	}
	e := &edge{self: self, id: wire.IDOf(self.Node), idle: idleProbe, drops: d, deliver: deliver}
	if slot == wire.AnySlot {
		e.idle /= 2 // The agent learns of a lost path from this edge.
	}
	e.port = newPort(socket, d, func() wire.Greeting { return wire.Greeting{Node: self.Node, Slot: slot} }, nil)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.routes.Store(&routes{})
	e.tasks.Go(func() { everyTick(e.ctx, e.tick) })
	return e, nil
}

func everyTick(ctx context.Context, f func(time.Time)) {
	// All callers tick at the same moments, which wakes the process once. Unlike
	// a ticker's, two ticks are never close together after a pause.
	next := func() time.Duration { return 3*tick/2 - (time.Since(processStart)+tick/2)%tick }
	for timer := time.NewTimer(next()); ; timer.Reset(next()) {
		select {
		case <-timer.C:
			f(time.Now())
		case <-ctx.Done():
			return
		}
	}
}

func (e *edge) close() {
	for _, u := range e.routes.Load().uplinks {
		u.close()
	}
	e.cancel()
	e.port.socket.close()
	e.tasks.Wait()
}

// configure skips the transit nodes whose keys are invalid, and reports them.
func (e *edge) configure(cfg *transit.Config) (err error) {
	before := e.routes.Load()
	now := &routes{byNumber: map[uint32]remote{}, numbers: map[remote]uint32{}}
	for _, p := range cfg.Peers {
		for name, number := range p.Endpoints {
			to := remote{p.ID, wire.IDOf(name)}
			now.byNumber[number] = to
			now.numbers[to] = number
		}
	}
	for _, m := range cfg.Relays {
		if i := slices.IndexFunc(before.uplinks, func(u *uplink) bool {
			return u.relay.Name == m.Name && u.relay.Address == m.Address && bytes.Equal(u.relay.Key, m.Key)
		}); i >= 0 {
			now.uplinks = append(now.uplinks, before.uplinks[i])
			continue
		}
		key, bad := wire.NodeKey(e.self.PrivateKey[:], m.Key, e.self.Node)
		if bad != nil {
			err = errors.Join(err, fmt.Errorf("transit node %s: %w", m.Name, bad))
			continue
		}
		u := &uplink{edge: e, relay: m, lost: make(chan struct{}, 1)}
		u.grant = newGrant(e.ctx, key, u)
		u.reaches.Store(&reaches{})
		now.uplinks = append(now.uplinks, u)
		e.tasks.Go(u.maintain)
	}
	e.routes.Store(now)
	for _, u := range before.uplinks {
		if !slices.Contains(now.uplinks, u) {
			u.close()
		}
	}
	return err
}

// tick probes the sessions. A probe names the peers in use, so that every
// transit node watches its links to them closely, not just the one in use.
func (e *edge) tick(now time.Time) {
	var used []byte
	for peer := range e.used {
		if e.used[peer].Load() && e.used[peer].Swap(false) {
			e.usedAt[peer] = clock(now)
		}
		if at := e.usedAt[peer]; at != 0 && clock(now)-at < int64(busyFor) {
			used = append(used, byte(peer))
		}
	}
	interval := e.idle
	if len(used) > 0 {
		interval = standbyProbe
	}
	for _, u := range e.routes.Load().uplinks {
		p := u.path.Load()
		if p == nil {
			continue
		}
		if p.expired() {
			p.close()
		}
		if !p.closed() && p.tick(now, interval) {
			p.ping(now, used)
		}
		if !u.viable() {
			wait.Notify(u.lost)
		}
	}
	e.held.retry(now, e.trySend)
}

// send sends frames from a local slot to a loopback endpoint address.
func (e *edge) send(slot uint8, to netip.Addr, run wire.Run) {
	why, sent := e.trySend(slot, to, run)
	if !sent && !e.held.hold(slot, to, run) {
		e.drops.add(why, run.Len())
	}
}

func (e *edge) trySend(slot uint8, to netip.Addr, run wire.Run) (why reason, sent bool) {
	number, dstSlot := transit.EndpointNumber(to)
	routes := e.routes.Load()
	dst, known := routes.byNumber[number]
	if !known {
		return dropUnknownNode, false
	}
	mark(&e.used[dst.peer])
	h := wire.Header{Kind: wire.Data, Peer: dst.peer, SrcSlot: slot, DstSlot: dstSlot, Src: e.id, Dst: dst.node}
	var best *path
	var top rank
	for _, u := range routes.uplinks {
		p := u.path.Load()
		c := u.reaches.Load()[dst.peer].class
		if p == nil || p.closed() {
			continue
		}
		// A transit node that is up but has no link is the last resort.
		r := p.rank(h, c, e.id)
		if c == classDown {
			r = rank{}
		}
		if best == nil || r.above(top) {
			best = p
			top = r
		}
	}
	if best == nil || (top.class == classDown && isHandshake(run)) {
		return dropNoPath, false
	}
	best.forward(h, run)
	return 0, true
}

// handOver passes frames for a local node to another transit node, and reports
// whether there is one.
func (e *edge) handOver(h wire.Header, run wire.Run) bool {
	h.Kind = wire.Handover
	var best *path
	var top rank
	for _, u := range e.routes.Load().uplinks {
		if p := u.path.Load(); p != nil && !p.closed() && p.id != e.id {
			if r := p.rank(h, classUDP, h.Dst); r.class != classDown && r.above(top) {
				best = p
				top = r
			}
		}
	}
	if best != nil {
		best.forward(h, run)
	}
	return best != nil
}

// uplink is an edge's session with one transit node.
type uplink struct {
	edge    *edge
	relay   transit.Member
	grant   *grant
	path    atomic.Pointer[path]
	reaches atomic.Pointer[reaches]
	lost    chan struct{}
}

// viable reports whether there is a session that works or is too new to tell.
func (u *uplink) viable() bool {
	p := u.path.Load()
	return p != nil && p.viable()
}

func (u *uplink) maintain() {
	for wait, hellos := firstHelloWait, 0; u.grant.ctx.Err() == nil; {
		if u.viable() {
			wait = firstHelloWait
			select {
			case <-u.lost:
			case <-u.grant.ctx.Done():
			}
			continue
		}
		ctx, cancel := context.WithTimeout(u.grant.ctx, wait)
		if p, err := u.edge.port.dial(ctx, u.grant, u.relay.Address); err == nil {
			u.attach(p)
		}
		<-ctx.Done()
		cancel()
		hellos++
		if hellos >= quickHellos {
			wait = min(2*wait, longestHelloWait)
		}
	}
}

func (u *uplink) attach(p *path) bool {
	retire(u.path.Swap(p))
	p.ping(time.Now(), nil)
	return true
}

// retire closes a replaced session once its last frames have arrived.
func retire(p *path) {
	if p != nil {
		time.AfterFunc(time.Second, p.cancel)
	}
}

func (u *uplink) close() {
	if p := u.path.Load(); p != nil {
		p.close()
	}
	u.grant.revoke()
}

func (u *uplink) receive(_ *path, h wire.Header, run wire.Run) {
	switch h.Kind {
	case wire.Pong:
		u.reaches.Store(parseReaches(payloadOf(run)[tokenSize:]))
	case wire.Reach:
		u.reaches.Store(parseReaches(payloadOf(run)))
	case wire.Data:
		number, known := u.edge.routes.Load().numbers[remote{h.Peer, h.Src}]
		if !known {
			u.edge.drops.add(dropUnknownNode, run.Len())
			return
		}
		u.edge.deliver(transit.EndpointAddress(number, h.SrcSlot), h.DstSlot, run)
	}
}
