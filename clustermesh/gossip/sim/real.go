package sim

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/internal/wait"

	"github.com/hashicorp/memberlist"
)

// Sizes in bytes of the data that Causeway adds to memberlist's messages.
const (
	ackPayload = 110 // a network coordinate, in each probe response
	metaBytes  = 32  // per member, in each push/pull sync
)

// pool is a set of real memberlist members on one network.
type pool struct {
	net     *network
	members []*member
	log     *deathLog
}

type member struct {
	*memberlist.Memberlist
	transport *transport
}

// deathLog records which members were declared dead, by which others, and when.
type deathLog struct {
	mu       sync.Mutex
	declared map[string]map[string]time.Time // accused → accuser → when
	last     map[string]time.Time            // accused → when
	episodes int                             // declarations about one member in quick succession count once
	changed  chan struct{}                   // capacity 1; signals a change in declared
}

// episodeGap is the longest gap between declarations in the same episode.
const episodeGap = 2 * time.Second

func newDeathLog() *deathLog {
	return &deathLog{
		declared: map[string]map[string]time.Time{}, last: map[string]time.Time{}, changed: make(chan struct{}, 1),
	}
}

func (d *deathLog) record(accused, by string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.declared[accused] == nil {
		d.declared[accused] = map[string]time.Time{}
	}
	now := time.Now()
	if now.Sub(d.last[accused]) > episodeGap {
		d.episodes++
	}
	d.declared[accused][by] = now
	d.last[accused] = now
	wait.Notify(d.changed)
}

// events receives one member's memberlist events.
type events struct {
	of  string
	log *deathLog
}

func (e events) NotifyJoin(*memberlist.Node)    {}
func (e events) NotifyUpdate(*memberlist.Node)  {}
func (e events) NotifyLeave(n *memberlist.Node) { e.log.record(n.Name, e.of) }

// payloadDelegate simulates Causeway's payloads with incompressible bytes.
type payloadDelegate struct{}

// randomBytes returns n random bytes.
func randomBytes(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rand.Uint32())
	}
	return b
}

func (payloadDelegate) AckPayload() []byte                                         { return randomBytes(ackPayload) }
func (payloadDelegate) NotifyPingComplete(*memberlist.Node, time.Duration, []byte) {}
func (payloadDelegate) NodeMeta(int) []byte                                        { return randomBytes(metaBytes) }
func (payloadDelegate) NotifyMsg([]byte)                                           {}
func (payloadDelegate) GetBroadcasts(int, int) [][]byte                            { return nil }
func (payloadDelegate) LocalState(bool) []byte                                     { return nil }
func (payloadDelegate) MergeRemoteState([]byte, bool)                              {}

// newPool starts n members that know each other, on a network that loses
// nothing yet. It must be closed.
func newPool(ctx context.Context, n int, delay time.Duration, profile gossip.Profile) (*pool, error) {
	p := &pool{net: newNetwork(delay), log: newDeathLog()}
	for i := range n {
		// memberlist's tickers start with the member. Stagger them, as they are
		// on real nodes.
		err := wait.SleepErr(ctx, rand.N(profile.GossipInterval))
		if err == nil {
			err = p.add(name(i), profile)
		}
		if err != nil {
			p.close()
			return nil, err
		}
	}
	return p, nil
}

// add starts one member, which joins through an existing one.
func (p *pool) add(name string, profile gossip.Profile) error {
	t := p.net.join(name)
	c := memberlist.DefaultLANConfig()
	profile.Apply(c)
	c.Name = name
	c.Label = "mesh"
	c.Transport = t
	c.LogOutput = io.Discard
	c.Events = events{name, p.log}
	c.Ping = payloadDelegate{}
	c.Delegate = payloadDelegate{}
	c.RequireNodeNames = true
	c.SecretKey = make([]byte, 32) // enables encryption; the value is irrelevant
	m, err := memberlist.Create(c)
	if err != nil {
		return fmt.Errorf("start member %s: %w", name, err)
	}
	p.members = append(p.members, &member{m, t})
	if len(p.members) == 1 {
		return nil
	}
	return p.joinAny(m, name)
}

// joinAny joins m through a random member. It retries, because on a busy
// machine some do not respond in time.
func (p *pool) joinAny(m *memberlist.Memberlist, name string) (err error) {
	for range 10 {
		seed := p.members[rand.IntN(len(p.members)-1)].transport
		if _, err = m.Join([]string{seed.name + "/" + seed.addr.String()}); err == nil {
			return nil
		}
	}
	return fmt.Errorf("join member %s: %w", name, err)
}

// convergeTimeout is the timeout for members to discover each other, which normally
// takes a second.
const convergeTimeout = time.Minute

// awaitConvergence waits until every member knows all of them.
func (p *pool) awaitConvergence(ctx context.Context) error {
	began := time.Now()
	for _, m := range p.members {
		for m.NumMembers() < len(p.members) {
			if time.Since(began) > convergeTimeout {
				return fmt.Errorf(
					"%d real members still do not know each other after %v: this machine is too busy for so many",
					len(p.members), convergeTimeout)
			}
			if err := wait.SleepErr(ctx, 50*time.Millisecond); err != nil {
				return err
			}
		}
	}
	// Join messages keep circulating after all members have them, and must not
	// count as idle traffic.
	return wait.SleepErr(ctx, 3*time.Second)
}

// propagationTimeout is the timeout for the last member to learn of a death. A
// push/pull sync has happened by then.
const propagationTimeout = 30 * time.Second

// kill kills the last member, and returns how long the first and the last of
// the others took to declare it dead.
func (p *pool) kill(ctx context.Context) (first, all time.Duration, err error) {
	last := len(p.members) - 1
	victim := p.members[last]
	p.members = p.members[:last]
	at := time.Now()
	victim.transport.kill()
	if err := victim.Shutdown(); err != nil {
		return 0, 0, err
	}
	deadline := time.NewTimer(propagationTimeout)
	defer deadline.Stop()
	for {
		first, all, known := p.log.since(victim.transport.name, at)
		if known >= last {
			return first, all, nil
		}
		select {
		case <-p.log.changed:
		case <-deadline.C: // a member that had just wrongly declared it dead does not do so again
			return first, all, nil
		case <-ctx.Done():
			return 0, 0, ctx.Err()
		}
	}
}

// since returns how long after at the accused was first and last declared dead,
// and by how many others.
func (d *deathLog) since(accused string, at time.Time) (first, last time.Duration, known int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for by, when := range d.declared[accused] {
		took := when.Sub(at)
		if by == accused || took < 0 {
			continue
		}
		known++
		if known == 1 || took < first {
			first = took
		}
		last = max(last, took)
	}
	return first, last, known
}

// accusations returns the number of episodes in which a member was declared
// dead.
func (d *deathLog) accusations() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.episodes
}

// traffic returns the total that the members have sent.
func (p *pool) traffic() (packets, bytes int64) {
	for _, m := range p.members {
		packets += m.transport.sent.Load()
		bytes += m.transport.bytes.Load()
	}
	return packets, bytes
}

func (p *pool) close() {
	for _, m := range p.members {
		_ = m.Shutdown() // this transport never fails
	}
}
