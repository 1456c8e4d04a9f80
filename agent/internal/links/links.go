// Package links monitors reachability, latency and path MTU on the data path to
// each peer.
//
// It owns one monitor per peer, keyed by cluster name, and reads the node,
// liveness and reach tables. It must not write to tables or access etcd.
package links

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/wait"
)

// echoSender sends echoes. It is implemented by datapath.Echo.
type echoSender interface {
	Send(node netip.Addr, nonce uint64) error
	SendPods(podSide netip.Addr, nonce uint64, size int) error
	SendWhole(podSide netip.Addr, nonce uint64, size int, ends datapath.EchoEnds) error
}

// Config holds the dependencies and callbacks of Links.
type Config struct {
	Tables *table.Tables
	Self   identity.NodeName
	Echo   echoSender
	// MTU is the pod MTU, in bytes.
	MTU int
	// MTUTo, if non-nil, replaces MTU for a node, whose path may need more headers.
	MTUTo func(identity.Node) int
	// LinkDown, if non-nil, reports whether the transit link to a cluster is lost.
	LinkDown func(cluster string) bool
	// Narrowed, if non-nil, is called when the path MTU for pod traffic to a
	// cluster changes. mtu is in bytes; 0 means the full pod MTU.
	Narrowed func(cluster string, mtu int)
	// Unlearn, if non-nil, makes the kernel forget a path MTU to a node that it has
	// learned from an ICMP error, if that no longer holds. It may wait for timeout.
	Unlearn func(node identity.Node, timeout time.Duration)
	// Renew, if non-nil, re-establishes the sessions with a node that have had no
	// handshake since the given time.
	Renew func(node identity.NodeName, since time.Time)
	// Closed describes a node's blocked UDP ports, given the time of its last
	// reply. It returns "" if there is no evidence against any.
	Closed func(n identity.Node, heard time.Time) string
	// Doubt, if non-nil, is called with a node that did not reply to an echo.
	Doubt func(identity.NodeName)
}

// Links monitors the data paths to peers. It is safe for concurrent use.
type Links struct {
	cfg Config

	mu      sync.Mutex
	links   map[string]*link // by cluster
	pending map[uint64]pendingEcho

	targets targetCache
	// ownLimit is the size to which packets within the local cluster are limited, or 0.
	ownLimit atomic.Int32
}

// pendingEcho is an echo that may still be answered.
type pendingEcho struct {
	at time.Time
	// replied gets the RTT. It is called at most once, and must not block.
	replied func(time.Duration)
}

// echoReply is the reply to an echo of a burst.
type echoReply struct {
	index int
	rtt   time.Duration
}

// New returns a Links that monitors no peers yet.
func New(cfg Config) *Links {
	return &Links{cfg: cfg, links: map[string]*link{}, pending: map[uint64]pendingEcho{}}
}

// Open monitors the data path to a peer until Close is called.
func (ls *Links) Open(cluster string) {
	l := &link{
		Links: ls, cluster: cluster, done: make(chan struct{}), activated: make(chan struct{}, 1),
		state: linkState{opened: time.Now()},
	}
	var ctx context.Context
	ctx, l.cancel = context.WithCancel(context.Background())
	ls.mu.Lock()
	ls.links[cluster] = l
	ls.mu.Unlock()
	go func() {
		defer close(l.done)
		l.run(ctx)
	}()
}

// get returns the link to a cluster, or nil if none is open.
func (ls *Links) get(cluster string) *link {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.links[cluster]
}

// Close stops monitoring a peer and discards its measurements.
func (ls *Links) Close(cluster string) {
	l := ls.get(cluster)
	l.cancel()
	<-l.done
	ls.mu.Lock()
	delete(ls.links, cluster)
	ls.mu.Unlock()
	if l.snapshot().limit != 0 {
		ls.notifyMTU(l.cluster, 0)
	}
}

func (ls *Links) notifyMTU(cluster string, mtu int) {
	if ls.cfg.Narrowed != nil {
		ls.cfg.Narrowed(cluster, mtu)
	}
}

// Answered handles a probe reply and reports whether it matches a pending probe.
// Other replies are too late, or belong to pathcheck or gossip.
func (ls *Links) Answered(a datapath.EchoAnswer) bool {
	ls.mu.Lock()
	e, ok := ls.pending[a.Nonce]
	delete(ls.pending, a.Nonce)
	ls.mu.Unlock()
	if ok {
		e.replied(a.At.Sub(e.at))
	}
	return ok
}

// estimate returns the RTT to a peer, which is zero for any other cluster.
func (ls *Links) estimate(cluster string) rttEstimate {
	l := ls.get(cluster)
	if l == nil {
		return rttEstimate{}
	}
	return l.snapshot().expected()
}

// Used records that this node sends traffic to a cluster, whose path is then probed
// more often. It does not block.
func (ls *Links) Used(cluster string) {
	l := ls.get(cluster)
	if l == nil {
		return
	}

	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.idle(now) {
		wait.Notify(l.activated)
	}
	l.state.active = now
}

// interval returns the time between two bursts to a peer.
// A peer without traffic for a minute gets 0.3 s times the number of peers, and at most 10 s.
// That also delays its state in "clustermesh peers".
func (ls *Links) interval(idle bool) time.Duration {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	turns := echoInterval * time.Duration(len(ls.links))
	active := max(echoInterval, turns/echoPeers)
	if idle {
		return max(active, min(turns, maxIdleInterval))
	}
	return active
}

// errNoReply means that an echo timed out.
var errNoReply error = noReplyError{}

type noReplyError struct{}

func (noReplyError) Error() string { return "no response" }

// Is matches os.ErrDeadlineExceeded, so that callers can distinguish a timeout
// from a send error.
func (noReplyError) Is(target error) bool { return target == os.ErrDeadlineExceeded }

// send sends an echo, and passes its RTT to replied unless forget is called first.
func (ls *Links) send(replied func(time.Duration), send func(nonce uint64) error) (nonce uint64, err error) {
	nonce = rand.Uint64()
	ls.mu.Lock()
	ls.pending[nonce] = pendingEcho{time.Now(), replied}
	ls.mu.Unlock()
	return nonce, send(nonce)
}

func (ls *Links) forget(nonces ...uint64) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, nonce := range nonces {
		delete(ls.pending, nonce)
	}
}

// Ask sends a node-to-node probe through the tunnel and returns the RTT. The
// timeout is extended if the RTT to its cluster requires it. The error matches
// os.ErrDeadlineExceeded if there is no reply.
func (ls *Links) Ask(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	return ls.ping(ctx, n, timeout, func(nonce uint64) error { return ls.cfg.Echo.Send(n.Address, nonce) })
}

// AskPods is like Ask, but probes between pod network addresses.
func (ls *Links) AskPods(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	return ls.ping(ctx, n, timeout, func(nonce uint64) error { return ls.cfg.Echo.SendPods(n.PodSide(), nonce, 0) })
}

// ping sends an echo and waits for the reply.
func (ls *Links) ping(
	ctx context.Context, n identity.Node, timeout time.Duration, send func(nonce uint64) error,
) (time.Duration, error) {
	timeout = max(timeout, ls.estimate(n.Cluster).bound().Round(time.Millisecond))
	replies := make(chan time.Duration, 1)
	nonce, err := ls.send(func(rtt time.Duration) { replies <- rtt }, send)
	defer ls.forget(nonce)
	if err != nil {
		return 0, err
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case rtt := <-replies:
		return rtt, nil
	case <-timer.C:
		return 0, fmt.Errorf("%w within %s", errNoReply, timeout)
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}
