package pathcheck

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

var (
	self   = identity.NodeName{Cluster: "east", Node: "node0"}
	victim = west(0)
)

func west(i int) identity.NodeName {
	return identity.NodeName{Cluster: "west", Node: fmt.Sprint("node", i)}
}

// network runs a Checker on a fake clock, against paths with delay and loss.
type network struct {
	*testing.T
	tables  *table.Tables
	file    string
	chained bool
	stop    func()

	mu        sync.Mutex
	checker   *Checker
	random    *rand.Rand
	addresses map[identity.NodeName]netip.Addr
	rtt       time.Duration
	loss      float64 // in each direction
	// gaps, if set, replaces the random loss: it has the numbers of probes that the victim
	// loses between its replies, and is used in rotation. lost counts the current gap.
	gaps     []int
	lost     int
	cut      map[identity.NodeName]bool
	activity map[netip.Addr]Activity
	probes   map[identity.NodeName]int
	verdicts map[identity.NodeName]Verdict
	changes  int
	// failed has every node that was ever found unreachable.
	failed map[identity.NodeName]bool
	// stall suspends the agent at its next read of the activity, until resumeAt.
	stall    time.Duration
	resumeAt time.Time
}

// withNetwork starts a test with nodes in west, each of which has a backend.
func withNetwork(t *testing.T, nodes int, rtt time.Duration, test func(*network)) {
	bubble.Test(t, func(t *testing.T) {
		n := &network{
			T: t, tables: tabletest.New(t), file: filepath.Join(t.TempDir(), "unreachable.json"), rtt: rtt,
			random: rand.New(rand.NewPCG(1, 2)), addresses: map[identity.NodeName]netip.Addr{},
			cut: map[identity.NodeName]bool{}, activity: map[netip.Addr]Activity{}, probes: map[identity.NodeName]int{},
			failed: map[identity.NodeName]bool{},
		}
		for i := range nodes {
			n.add(west(i))
		}
		n.start()
		defer func() { n.stop() }()
		time.Sleep(5 * time.Second)
		test(n)
	})
}

func (n *network) add(name identity.NodeName) {
	n.mu.Lock()
	i := len(n.addresses)
	address := netip.AddrFrom4([4]byte{192, 168, byte(i >> 8), byte(i)})
	n.addresses[name] = address
	n.mu.Unlock()
	tabletest.Put(n.T, n.tables, n.tables.Nodes,
		identity.Node{Cluster: name.Cluster, Name: name.Node, Address: address, GossipKey: []byte{1}})
	tabletest.Put(n.T, n.tables, n.tables.Targets, lb.Target{
		Port: lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "cart"}}, Address: address,
		Cluster: name.Cluster, Node: name.Node,
	})
}

// change updates a node's row.
func (n *network) change(name identity.NodeName, f func(*identity.Node)) {
	row, _, _ := n.tables.Nodes.Get(n.tables.DB.ReadTxn(), n.tables.Nodes.ByKey(name.String()))
	node := row.Object
	f(&node)
	n.do(func() { n.addresses[name] = node.Address })
	tabletest.Put(n.T, n.tables, n.tables.Nodes, node)
}

func (n *network) start(options ...func(*Checker)) {
	n.do(func() { n.verdicts = nil })
	c := New(Config{
		Tables: Tables{
			DB: n.tables.DB, Nodes: n.tables.Nodes, Targets: n.tables.Targets, HasTargetsAt: n.tables.HasTargetsAt,
		},
		Self: self, Chained: n.chained, File: n.file, Log: slog.New(slog.DiscardHandler),
		CanProbe: func(*identity.Node) bool { return true }, Probe: n.probe,
		Activity: func(f func(netip.Addr, Activity)) error {
			n.do(func() {
				for address, a := range n.activity {
					f(address, a)
				}
				n.resumeAt = time.Now().Add(n.stall)
				n.stall = 0
			})
			n.awaitResume(0)
			return nil
		},
		Changed: n.changed,
	})
	for _, option := range options {
		option(c)
	}
	n.do(func() { n.checker = c })
	ctx, cancel := context.WithCancel(n.Context())
	done := make(chan error)
	go func() { done <- c.Run(ctx) }()
	n.stop = func() {
		cancel()
		if err := <-done; err != nil {
			n.Error(err)
		}
	}
}

func (n *network) changed(verdicts map[identity.NodeName]Verdict) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.verdicts = verdicts
	n.changes++
	for name, v := range verdicts {
		n.failed[name] = n.failed[name] || v.State == identity.ProbeUnreachable
	}
}

// awaitResume waits for the end of a stall, if there is one, and then for extra.
func (n *network) awaitResume(extra time.Duration) {
	var left time.Duration
	n.do(func() { left = time.Until(n.resumeAt) })
	if left > 0 {
		time.Sleep(left + extra)
	}
}

func (n *network) wantNeverFailed(name identity.NodeName) {
	n.Helper()
	var failed bool
	n.do(func() { failed = n.failed[name] })
	if failed {
		n.Errorf("%s was found unreachable", name)
	}
}

func (n *network) do(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

func (n *network) probe(node *identity.Node, nonce uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.probes[node.NodeName()]++
	if c := n.checker; !n.cut[node.NodeName()] && n.delivers(node.NodeName()) {
		// Probes go to the pod network address, so they find a node that has moved.
		from := n.addresses[node.NodeName()]
		time.AfterFunc(n.rtt, func() {
			n.awaitResume(time.Millisecond)
			c.Answered(from, nonce, time.Now())
		})
	}
	return nil
}

// delivers decides whether a probe and its reply arrive.
func (n *network) delivers(name identity.NodeName) bool {
	if name != victim || len(n.gaps) == 0 {
		probeArrives := n.random.Float64() >= n.loss
		return probeArrives && n.random.Float64() >= n.loss
	}

	if n.lost < n.gaps[0] {
		n.lost++
		return false
	}

	n.lost = 0
	n.gaps = append(n.gaps[1:], n.gaps[0])
	return true
}

func (n *network) setCut(name identity.NodeName, cut bool) { n.do(func() { n.cut[name] = cut }) }

// send records traffic to nodes, with a reply from those that are not cut off.
func (n *network) send(tcp, reply bool, names ...identity.NodeName) {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := uint64(time.Now().UnixNano())
	for _, name := range names {
		a := n.activity[n.addresses[name]]
		if tcp {
			a.SentTCP = now
		} else {
			a.SentOther = now
		}
		if reply && !n.cut[name] {
			a.Replied = now
		}
		n.activity[n.addresses[name]] = a
	}
}

func (n *network) state(name identity.NodeName) (s identity.ProbeState) {
	n.do(func() { s = n.verdicts[name].State })
	return s
}

// want fails unless a node reaches a state within limit.
func (n *network) want(name identity.NodeName, state identity.ProbeState, limit time.Duration) {
	n.Helper()
	for began := time.Now(); n.state(name) != state; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > limit {
			n.Fatalf("%s is %q after %v, want %q", name, n.state(name), limit, state)
		}
	}
}

// rate calls each once a second, and returns the probes per second.
func (n *network) rate(seconds int, each func()) float64 {
	before := n.checker.Stats().Probes
	for range seconds {
		each()
		time.Sleep(time.Second)
	}
	return float64(n.checker.Stats().Probes-before) / float64(seconds)
}
