package gossip

import (
	"cmp"
	"errors"
	"fmt"
	stdlog "log"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
	"causeway/internal/wait"
)

// Names of the pools.
const (
	clusterPool = "cluster"
	meshPool    = "mesh"
)

// poolConfig configures a pool.
type poolConfig struct {
	name    string
	label   string
	self    identity.NodeName
	address netip.Addr
	port    uint16
	profile Profile
	ring    *memberlist.Keyring
	meta    []byte // see agentRun
	// admit returns an error if a node may not be a member.
	admit func(name identity.NodeName, address netip.Addr) error
	// locate returns where a member that advertises ADDRESS:PORT is reached.
	locate func(name identity.NodeName, advertised string) (string, error)
	// state and payload return the data sent in a push/pull sync and in each
	// probe response.
	state   func(pool string) []byte
	payload func() []byte
	inbox   *inbox
	// transport opens the pool's port.
	transport func(netip.AddrPort, *stdlog.Logger) (memberlist.Transport, error)
	log       *slog.Logger
}

// pool wraps one memberlist and sends its events to the inbox.
type pool struct {
	poolConfig
	list *memberlist.Memberlist
	// The broadcasts have two queues, so that a burst of entries neither delays nor displaces a verdict.
	livenessQueue, entryQueue *memberlist.TransmitLimitedQueue

	mu           sync.Mutex
	members      map[identity.NodeName]member
	seenClusters map[string]bool              // clusters that have had members in memberlist
	stale        bool                         // memberlist has members that were removed from members
	joining      map[string]identity.NodeName // by address, the nodes with a Join in progress
	wg           sync.WaitGroup
}

// member is the state of one pool member.
type member struct {
	address string
	run     agentRun
	joined  time.Time
	lastAck time.Time // last UDP response to a probe from this node
	rtt     time.Duration
	// onlyTCP counts the responses over TCP since lastAck, the last at lastTCP.
	onlyTCP int
	lastTCP time.Time
}

// event is an input to the gossip loop.
type event struct {
	pool string
	at   time.Time
	// For evJoined, evLeft, evAcked and evDialed, node is the member.
	kind    eventKind
	node    identity.NodeName
	rtt     time.Duration
	payload []byte // of an ack, a message or a state
	// address and nonce identify an echo reply.
	address netip.Addr
	nonce   uint64
}

type eventKind int

const (
	evJoined eventKind = iota
	evLeft
	evAcked
	evDialed
	evMessage
	evState
	evEcho
	evUpdated
)

// maxInbox limits the queued events. Further messages are dropped, as on a
// network, and recovered by the next push/pull sync. Joins and leaves are never
// dropped.
const maxInbox = 8192

// inbox queues events for the gossip loop. It never blocks, because memberlist
// calls it with its locks held.
type inbox struct {
	mu      sync.Mutex
	events  []event
	dropped uint64
	wake    chan struct{}
	// calm is set while no verdict waits for an echo.
	calm atomic.Bool
}

func newInbox() *inbox { return &inbox{wake: make(chan struct{}, 1)} }

func (b *inbox) push(e event) {
	b.mu.Lock()
	if len(b.events) >= maxInbox && e.kind >= evAcked {
		b.dropped++
	} else {
		b.events = append(b.events, e)
	}
	b.mu.Unlock()
	if e.kind == evAcked || e.kind == evDialed || (e.kind == evEcho && b.calm.Load()) {
		return // these are frequent and need no immediate action
	}
	wait.Notify(b.wake)
}

func (b *inbox) take() []event {
	b.mu.Lock()
	defer b.mu.Unlock()
	events := b.events
	b.events = nil
	return events
}

func openPool(cfg poolConfig) (*pool, error) {
	p := &pool{
		poolConfig: cfg, members: map[identity.NodeName]member{}, seenClusters: map[string]bool{},
		joining: map[string]identity.NodeName{},
	}
	p.livenessQueue = &memberlist.TransmitLimitedQueue{NumNodes: p.size, RetransmitMult: cfg.profile.RetransmitMult}
	p.entryQueue = &memberlist.TransmitLimitedQueue{NumNodes: p.size, RetransmitMult: cfg.profile.RetransmitMult}
	c := memberlist.DefaultLANConfig()
	cfg.profile.Apply(c)
	c.Name = cfg.self.String()
	c.Label = cfg.label
	c.RequireNodeNames = true
	c.BindAddr = cfg.address.String()
	c.BindPort = int(cfg.port)
	c.AdvertiseAddr = cfg.address.String()
	c.AdvertisePort = int(cfg.port)
	c.Keyring = cfg.ring
	c.UDPBufferSize = packetSize
	c.DeadNodeReclaimTime = 5 * time.Second
	c.Delegate = p
	c.Events = p
	c.Alive = p
	c.Ping = p
	c.Conflict = p
	c.LogOutput, c.Logger = nil, stdlog.New(logWriter{cfg.log.With("pool", cfg.name)}, "", 0)
	at := netip.AddrPortFrom(cfg.address, cfg.port)
	t, err := cfg.transport(at, c.Logger)
	if err != nil {
		return nil, fmt.Errorf("gossip pool %s at %s: %w", cfg.name, at, err)
	}
	c.Transport = streamObserver{nameTransport{t, cfg.locate}, p}
	if p.list, err = memberlist.Create(c); err != nil {
		return nil, errors.Join(fmt.Errorf("gossip pool %s at %s: %w", cfg.name, at, err), t.Shutdown())
	}
	return p, nil
}

// close leaves the pool, either gracefully or as if the agent had been killed.
// The port is free when it returns. Use wg to wait for sends in progress.
func (p *pool) close(announce bool) error {
	if announce && p.size() > 1 {
		if err := p.list.Leave(time.Second); err != nil {
			p.log.Debug("failed to leave the pool", "pool", p.name, "error", err)
		}
	}
	return p.list.Shutdown()
}

// forget removes and returns a cluster's members. memberlist still has them;
// see hasStaleMembers.
func (p *pool) forget(cluster string) (names []identity.NodeName) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name := range p.members {
		if name.Cluster == cluster {
			names = append(names, name)
			delete(p.members, name)
		}
	}
	p.stale = p.stale || p.seenClusters[cluster]
	return names
}

// hasStaleMembers reports whether memberlist may have members of a cluster for
// which wanted returns false, or members that were forgotten. memberlist would
// not report those as joining if their cluster became a peer again.
func (p *pool) hasStaleMembers(wanted func(cluster string) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stale {
		return true
	}
	for cluster := range p.seenClusters {
		if !wanted(cluster) {
			return true
		}
	}
	return false
}

func (p *pool) size() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.members)
}

// snapshot returns the current members, including this node.
func (p *pool) snapshot() map[identity.NodeName]member {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make(map[identity.NodeName]member, len(p.members))
	maps.Copy(out, p.members)
	return out
}

func (p *pool) has(name identity.NodeName) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, ok := p.members[name]
	return ok
}

// join contacts a non-member in the background, because TCP may be slow. At
// most one attempt per address is in progress.
func (p *pool) join(name identity.NodeName, address netip.Addr, port uint16) {
	at := netip.AddrPortFrom(address, port).String()
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, busy := p.joining[at]; busy {
		return
	}
	p.joining[at] = name
	p.wg.Go(func() {
		defer func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			delete(p.joining, at)
		}()
		// memberlist requires a name, but the transport does not check it.
		if _, err := p.list.Join([]string{at + "/" + at}); err != nil {
			p.log.Debug("failed to join the pool through a node", "pool", p.name, "node", at, "error", err)
		}
	})
}

const (
	// packetSize is the maximum UDP payload of gossip, in bytes. With all
	// headers it fits IPv6's minimum MTU of 1280 bytes (RFC 8200), so path MTU
	// black holes do not affect it.
	packetSize = 1200
	// maxPacket is the largest message, in bytes, that is certain to fit in a
	// packet with memberlist's headers, encryption and the longest label.
	maxPacket = 1000
)

// broadcast gossips a delta's message, replacing a queued one of the same key. A
// message too large for a packet is sent by TCP to a few members, which forward
// it in the same way.
func (p *pool) broadcast(d *Delta, msg []byte) {
	if len(msg) <= maxPacket {
		queue := p.entryQueue
		if d.isLiveness() {
			queue = p.livenessQueue
		}
		queue.QueueBroadcast(&broadcast{d.Key, msg})
		return
	}
	for _, address := range p.randomMembers(p.profile.GossipNodes) {
		p.wg.Go(func() { p.sendReliable(address, msg) })
	}
}

// push sends a message to some members immediately, ahead of the gossip rounds.
func (p *pool) push(msg []byte, members int) {
	if len(msg) > maxPacket {
		return
	}
	for _, address := range p.randomMembers(members) {
		p.send(address, msg)
	}
}

// randomMembers returns the addresses of up to k other members at random.
func (p *pool) randomMembers(k int) (addresses []string) {
	for name, m := range p.snapshot() {
		if name != p.self {
			addresses = append(addresses, m.address)
		}
	}
	rand.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	return addresses[:min(k, len(addresses))]
}

// send sends one packet, which may get lost.
func (p *pool) send(address string, msg []byte) {
	if err := p.list.SendToAddress(memberlist.Address{Addr: address, Name: address}, msg); err != nil {
		p.log.Debug("failed to send a message", "pool", p.name, "to", address, "error", err)
	}
}

// sendReliable sends a message by TCP and reports whether it succeeded. A member
// that misses it catches up in the next push/pull sync.
func (p *pool) sendReliable(address string, msg []byte) bool {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return false
	}
	to := &memberlist.Node{Name: address, Addr: net.ParseIP(host), Port: uint16(number)}
	if err := p.list.SendReliable(to, msg); err != nil {
		p.log.Debug("failed to send a message", "pool", p.name, "to", address, "error", err)
		return false
	}
	return true
}

// broadcast implements memberlist.NamedBroadcast. Broadcasts with the same name
// replace each other.
type broadcast struct {
	name string
	msg  []byte
}

func (b *broadcast) Name() string    { return b.name }
func (b *broadcast) Message() []byte { return b.msg }
func (b *broadcast) Finished()       {}

// Invalidates is never called, because memberlist deduplicates named broadcasts
// by name.
func (b *broadcast) Invalidates(memberlist.Broadcast) bool { return false }

// The methods below implement memberlist's delegates.

// maxQueue limits the queued broadcasts.
const maxQueue = 4096

// NodeMeta returns this member's agentRun. All other state is sent in signed facts
// records.
func (p *pool) NodeMeta(int) []byte { return p.meta }

// NotifyMsg queues a message received from a member.
func (p *pool) NotifyMsg(msg []byte) {
	p.inbox.push(event{pool: p.name, at: time.Now(), kind: evMessage, payload: slices.Clone(msg)})
}

// GetBroadcasts returns queued broadcasts to piggyback on a packet. Entries get the room
// that liveness leaves.
func (p *pool) GetBroadcasts(overhead, limit int) (messages [][]byte) {
	for _, queue := range []*memberlist.TransmitLimitedQueue{p.livenessQueue, p.entryQueue} {
		if queue.NumQueued() > maxQueue {
			queue.Prune(maxQueue / 2)
		}
		for _, msg := range queue.GetBroadcasts(overhead, limit) {
			messages = append(messages, msg)
			limit -= overhead + len(msg)
		}
	}
	return messages
}

// LocalState returns this node's state for a push/pull sync.
func (p *pool) LocalState(bool) []byte { return p.state(p.name) }

// MergeRemoteState queues the remote state from a push/pull sync.
func (p *pool) MergeRemoteState(buf []byte, _ bool) {
	p.inbox.push(event{pool: p.name, at: time.Now(), kind: evState, payload: slices.Clone(buf)})
}

// NotifyJoin records that a member has joined.
func (p *pool) NotifyJoin(n *memberlist.Node) {
	name, err := parseName(n.Name)
	if err != nil {
		return
	}
	now := time.Now()
	address, err := p.locate(name, n.Address())
	gone := err != nil || p.NotifyAlive(n) != nil // its cluster has just been removed
	p.mu.Lock()
	p.seenClusters[name.Cluster] = true
	p.stale = p.stale || gone
	p.mu.Unlock()
	if gone {
		return
	}
	p.mu.Lock()
	p.members[name] = member{address: address, run: parseMeta(n.Meta), joined: now}
	p.mu.Unlock()
	p.inbox.push(event{pool: p.name, at: now, kind: evJoined, node: name})
}

// NotifyLeave records that a member has failed or left gracefully. The callback
// does not distinguish the two; the member's facts record does.
func (p *pool) NotifyLeave(n *memberlist.Node) {
	name, err := parseName(n.Name)
	if err != nil {
		return
	}
	p.mu.Lock()
	delete(p.members, name)
	p.mu.Unlock()
	p.inbox.push(event{pool: p.name, at: time.Now(), kind: evLeft, node: name})
}

// NotifyUpdate records that a member has restarted without leaving.
func (p *pool) NotifyUpdate(n *memberlist.Node) {
	name, err := parseName(n.Name)
	if err != nil {
		return
	}
	p.mu.Lock()
	if m, ok := p.members[name]; ok {
		m.run = parseMeta(n.Meta)
		p.members[name] = m
	}
	p.mu.Unlock()
	p.inbox.push(event{pool: p.name, at: time.Now(), kind: evUpdated, node: name})
}

// NotifyAlive rejects members that are not allowed in the pool.
func (p *pool) NotifyAlive(n *memberlist.Node) error {
	name, err := parseName(n.Name)
	if err != nil {
		return err
	}
	address, ok := netip.AddrFromSlice(n.Addr)
	if !ok {
		return fmt.Errorf("%s has no address", name)
	}
	return p.admit(name, address.Unmap())
}

// NotifyConflict logs that two nodes have the same name.
func (p *pool) NotifyConflict(existing, other *memberlist.Node) {
	p.log.Warn("two gossip nodes have the same name; rename one of them",
		"pool", p.name, "name", existing.Name, "address", existing.Address(), "other", other.Address())
}

// AckPayload returns the payload to piggyback on probe responses.
func (p *pool) AckPayload() []byte { return p.payload() }

// NotifyPingComplete records a direct UDP response to a probe.
func (p *pool) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, payload []byte) {
	name, err := parseName(n.Name)
	if err != nil {
		return
	}
	now := time.Now()
	p.mu.Lock()
	if m, ok := p.members[name]; ok {
		m.lastAck, m.rtt, m.onlyTCP = now, smooth(m.rtt, rtt), 0
		p.members[name] = m
	}
	p.mu.Unlock()
	p.inbox.push(event{pool: p.name, at: now, kind: evAcked, node: name, rtt: rtt, payload: slices.Clone(payload)})
}

func parseName(s string) (identity.NodeName, error) {
	cluster, node, ok := strings.Cut(s, "/")
	if !ok || cluster == "" || node == "" || strings.Contains(node, "/") {
		return identity.NodeName{}, fmt.Errorf("%.80q is not CLUSTER/NODE", s)
	}
	return identity.NodeName{Cluster: cluster, Node: node}, nil
}

// logWriter forwards memberlist's log lines at debug level. Its warnings
// concern single packets and members, which status describes better.
type logWriter struct{ log *slog.Logger }

func (w logWriter) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	for _, level := range []string{"[DEBUG] ", "[INFO] ", "[WARN] ", "[ERR] "} {
		text = strings.TrimPrefix(text, level)
	}
	w.log.Debug(cmp.Or(strings.TrimPrefix(text, "memberlist: "), "?"))
	return len(line), nil
}
