package relay

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

// listenerBatch is how many packets a shared socket reads at once.
const listenerBatch = 8

// hub is the part of a transit node that relays between its cluster's nodes and
// the peers. It keeps no state for the traffic itself.
type hub struct {
	self  transit.Self
	log   *slog.Logger
	drops *drops
	agent *privileged.Agent
	// edge is this node's own, which reaches the other transit nodes.
	edge *edge

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	// inside has the keys of the cluster port, and outside those of the exposed one.
	inside, outside keyring
	exposed         atomic.Bool
	tables          atomic.Pointer[tables]
	// reaches is the encoded reach of every peer, as of the last tick.
	reaches atomic.Pointer[[]byte]
	swept   time.Time
}

// tables is a hub's configuration. It is replaced, not modified.
type tables struct {
	peers    []*peer
	byID     [256]*peer
	members  map[wire.NodeID]*member
	services map[transit.Service][]string
	relays   map[wire.NodeID]bool
	// spokes is indexed by the ID of a cluster's name, and offers by a hub's name.
	spokes map[wire.NodeID]*spoke
	offers map[string]time.Time
}

func (t *tables) peer(cluster string) *peer {
	for _, p := range t.peers {
		if p.cluster == cluster {
			return p
		}
	}
	return nil
}

func newHub(self transit.Self, e *edge, agent *privileged.Agent, d *drops, log *slog.Logger) (*hub, error) {
	h := &hub{self: self, log: log, drops: d, agent: agent, edge: e}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.tables.Store(&tables{})
	h.reaches.Store(new([]byte))
	if err := h.listen(netip.AddrPortFrom(self.Address, self.ClusterPort).String(), &h.inside); err != nil {
		h.cancel()
		return nil, fmt.Errorf("%w; choose another transit.clusterPort, or stop the process that uses it", err)
	}
	h.tasks.Go(func() { everyTick(h.ctx, h.tick) })
	return h, nil
}

// listen serves an address over UDP and TCP for the holders of keys.
func (h *hub) listen(address string, keys *keyring) error {
	socket, err := listenUDP(h.agent, "udp", address, "", listenerBatch)
	if err != nil {
		return err
	}
	if keys == &h.outside {
		socket.dontFragment()
	}
	listener, err := listenTCP(h.agent, address)
	if err != nil {
		socket.close()
		return err
	}
	socket.enlargeBuffers(h.agent)
	h.tasks.Go(newPort(socket, h.drops, h.greeting, keys).serve)
	h.tasks.Go(func() { newAcceptor(h, keys).serve(listener) })
	h.tasks.Go(func() {
		<-h.ctx.Done()
		socket.close()
		listener.Close()
	})
	return nil
}

func (h *hub) greeting() wire.Greeting {
	return wire.Greeting{Node: h.self.Node, Relays: uint8(len(h.tables.Load().relays)), Hubs: wire.AnnouncesHubs}
}

// close notifies the nodes and peers first, so that they need not detect it.
func (h *hub) close() {
	t := h.tables.Load()
	for _, m := range t.members {
		m.each((*path).close)
	}
	for _, p := range t.peers {
		p.close()
	}
	h.cancel()
	h.tasks.Wait()
}

func (h *hub) configure(cfg *transit.Config) error {
	before := h.tables.Load()
	now := &tables{members: map[wire.NodeID]*member{}, services: cfg.Services, relays: map[wire.NodeID]bool{}}
	for _, m := range cfg.Relays {
		now.relays[wire.IDOf(m.Name)] = true
	}
	inside := h.configureMembers(cfg.Nodes, before, now)
	var outside []*grant
	for _, settings := range cfg.Peers {
		p := before.peer(settings.Cluster)
		if p == nil || p.id != settings.ID {
			p = newPeer(h, settings)
		}
		now.peers = append(now.peers, p)
		now.byID[p.id] = p
		for _, secret := range settings.Keys {
			outside = append(outside, h.outside.findOrCreate(p.ctx, wire.LinkKey(secret, p.cluster), p))
		}
	}
	for _, guest := range cfg.Guests {
		g := h.outside.findOrCreate(h.ctx, wire.GuestKey(guest.Key), nil)
		g.expires.Store(guest.Expires.Unix())
		outside = append(outside, g)
	}
	now.spokes, now.offers = configureSpokes(now.peers, cfg.Peers), offersOf(cfg.Guests)
	configureDetours(now.peers, cfg.Peers)
	h.tables.Store(now)
	for i, p := range now.peers {
		p.configure(cfg.Peers[i], cfg.Proxy)
	}
	for _, p := range before.peers {
		if now.byID[p.id] != p {
			p.close()
		}
	}
	h.inside.replace(inside)
	h.outside.replace(outside)
	return h.expose()
}

func (h *hub) configureMembers(nodes []transit.Member, before, now *tables) (grants []*grant) {
	for _, node := range nodes {
		id := wire.IDOf(node.Name)
		m := before.members[id]
		if m == nil || !bytes.Equal(m.key, node.Key) {
			key, err := wire.NodeKey(h.self.PrivateKey[:], node.Key, node.Name)
			if err != nil {
				h.log.Warn("ignoring a node with an invalid key", "node", node.Name, "error", err)
				continue
			}
			m = &member{hub: h, id: id, key: node.Key}
			m.grant = newGrant(h.ctx, key, m)
		}
		now.members[id] = m
		grants = append(grants, m.grant)
	}
	return grants
}

// expose opens the port for peers on all addresses: a load balancer may deliver
// to any of them, or to its own.
func (h *hub) expose() error {
	if h.self.Port == 0 || h.exposed.Load() {
		return nil
	}
	if err := h.listen(fmt.Sprint(":", h.self.Port), &h.outside); err != nil {
		return fmt.Errorf("%w; choose another transit.port, or stop the process that uses it", err)
	}
	h.exposed.Store(true)
	return nil
}

func (h *hub) tick(now time.Time) {
	t := h.tables.Load()
	changed := false
	reaches := make([]byte, 0, len(t.peers)*reachSize)
	for _, p := range t.peers {
		before := p.reach.class
		r := p.tick(now)
		reaches = appendReach(reaches, p.id, r)
		changed = changed || r.class != before
	}
	h.reaches.Store(&reaches)
	if !changed && now.Sub(h.swept) < sessionTimeout {
		return
	}
	h.swept = now
	for _, m := range t.members {
		m.each(func(p *path) {
			if clock(now)-p.lastProbe.Load() > int64(sessionTimeout) {
				p.close()
			} else if changed {
				p.signal(wire.Reach, reaches)
			}
		})
	}
}

// toNode delivers frames from a peer to a node of this cluster. If the node has
// no session here, as after a restart of this process or while this node's agent
// is down, another transit node gets one chance.
func (h *hub) toNode(header wire.Header, run wire.Run, mayHandOver bool) {
	m := h.tables.Load().members[header.Dst]
	header.Kind = wire.Data
	switch p := m.session(header.DstSlot); {
	case p != nil:
		p.forward(header, run)
	case mayHandOver && h.edge.handOver(header, run):
	case m == nil:
		h.drops.add(dropUnknownNode, run.Len())
	default:
		h.drops.add(dropNoPath, run.Len())
	}
}
