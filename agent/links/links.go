// Package links monitors reachability, latency and path MTU on the data path to
// each peer.
//
// It owns one monitor per peer, keyed by cluster name, and reads the node and
// liveness tables. It must not write to tables or access etcd.
package links

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
)

// echoGrace is how long replies to larger echoes may arrive after the reply to
// the smallest of a burst, which is sent last.
const echoGrace = 30 * time.Millisecond

// echoSender sends echoes. It is implemented by datapath.Echo.
type echoSender interface {
	Send(node netip.Addr, nonce uint64) error
	SendPods(podSide netip.Addr, nonce uint64, size int) error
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
	pending map[uint64]*pendingEcho

	targets targetCache
}

// pendingEcho is an echo that may still be answered.
type pendingEcho struct {
	at      time.Time
	index   int              // within its burst
	replies chan<- echoReply // buffered, so that sends never block
}

// echoReply is the reply to an echo.
type echoReply struct {
	index int
	rtt   time.Duration
}

// New returns a Links that monitors no peers yet.
func New(cfg Config) *Links {
	return &Links{cfg: cfg, links: map[string]*link{}, pending: map[uint64]*pendingEcho{}}
}

// Open monitors the data path to a peer until Close is called.
func (ls *Links) Open(cluster string) {
	l := &link{Links: ls, cluster: cluster, done: make(chan struct{}), state: linkState{opened: time.Now()}}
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
// Other replies belong to gossip.
func (ls *Links) Answered(a datapath.EchoAnswer) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	s, ok := ls.pending[a.Nonce]
	if !ok {
		return false
	}
	delete(ls.pending, a.Nonce)
	s.replies <- echoReply{s.index, a.At.Sub(s.at)}
	return true
}

// interval returns the time between two bursts to a peer.
func (ls *Links) interval() time.Duration {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return max(echoInterval, echoInterval*time.Duration(len(ls.links))/echoPeers)
}

// errNoReply means that an echo timed out.
var errNoReply error = noReplyError{}

type noReplyError struct{}

func (noReplyError) Error() string { return "no response" }

// Is matches os.ErrDeadlineExceeded, so that callers can distinguish a timeout
// from a send error.
func (noReplyError) Is(target error) bool { return target == os.ErrDeadlineExceeded }

// send sends an echo. Its reply is delivered on s.replies until forget is called.
func (ls *Links) send(s *pendingEcho, send func(nonce uint64) error) (nonce uint64, err error) {
	nonce, s.at = rand.Uint64(), time.Now()
	ls.mu.Lock()
	ls.pending[nonce] = s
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
// error matches os.ErrDeadlineExceeded if there is no reply.
func (ls *Links) Ask(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	return ls.ping(ctx, timeout, func(nonce uint64) error { return ls.cfg.Echo.Send(n.Address, nonce) })
}

// AskPods is like Ask, but probes between pod network addresses.
func (ls *Links) AskPods(ctx context.Context, n identity.Node, timeout time.Duration) (time.Duration, error) {
	return ls.ping(ctx, timeout, func(nonce uint64) error { return ls.cfg.Echo.SendPods(n.PodSide(), nonce, 0) })
}

// ping sends an echo and waits for the reply.
func (ls *Links) ping(
	ctx context.Context, timeout time.Duration, send func(nonce uint64) error,
) (time.Duration, error) {
	replies := make(chan echoReply, 1)
	nonce, err := ls.send(&pendingEcho{replies: replies}, send)
	defer ls.forget(nonce)
	if err != nil {
		return 0, err
	}
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case a := <-replies:
		return a.rtt, nil
	case <-timer.C:
		return 0, fmt.Errorf("%w within %s", errNoReply, timeout)
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// burstResult is the result of echoes that were sent to a node together.
type burstResult struct {
	// delivered records for each size whether its echo was answered.
	delivered []bool
	// rtt is the RTT of the minimum-size echo that every burst includes. err is
	// set if it got no reply, in which case the other losses are no evidence
	// about sizes.
	rtt time.Duration
	err error
	// repeated is true if that echo was lost, and rtt is that of its repetition.
	repeated bool
}

// anyReply reports whether any echo was answered.
func (v burstResult) anyReply() bool { return v.err == nil || slices.Contains(v.delivered, true) }

// sendBurst sends echoes of the given sizes (in bytes, in descending order)
// between two nodes' pod-side addresses, followed by a minimum-size echo, and
// waits for the replies. Packets are rarely reordered, so echoes still missing
// shortly after the smallest were lost, however high the latency.
//
// With UDP segmentation offload, a packet may travel in one buffer with a
// larger one before it, and be dropped with it. So the sizes are sent in
// ascending order, and the smallest echo is repeated alone if it is overdue.
func (ls *Links) sendBurst(ctx context.Context, node identity.Node, sizes []int, timeout time.Duration) burstResult {
	v := burstResult{delivered: make([]bool, len(sizes)), err: fmt.Errorf("%w within %s", errNoReply, timeout)}
	smallest, repeat := len(sizes), len(sizes)+1 // indexes
	replies := make(chan echoReply, repeat+1)
	var nonces []uint64
	defer func() { ls.forget(nonces...) }()
	send := func(index, size int) error {
		nonce, err := ls.send(&pendingEcho{index: index, replies: replies}, func(nonce uint64) error {
			return ls.cfg.Echo.SendPods(node.PodSide(), nonce, size)
		})
		nonces = append(nonces, nonce)
		return err
	}
	for i, size := range slices.Backward(sizes) {
		// EMSGSIZE means that the probe is too large for the local device.
		if err := send(i, size); err != nil && !errors.Is(err, syscall.EMSGSIZE) {
			v.err = err
			return v
		}
	}
	if err := send(smallest, 0); err != nil {
		v.err = err
		return v
	}
	timer, overdue := time.NewTimer(timeout), time.NewTimer(timeout/4)
	defer timer.Stop()
	defer overdue.Stop()
	for v.err != nil || slices.Contains(v.delivered, false) {
		select {
		case a := <-replies:
			if a.index < smallest {
				v.delivered[a.index] = true
			} else if v.err != nil {
				v.rtt, v.err, v.repeated = a.rtt, nil, a.index == repeat
				overdue.Stop()
				timer.Reset(max(echoGrace, a.rtt/2))
			}
		case <-overdue.C:
			_ = send(repeat, 0) // on failure, the burst times out
		case <-timer.C:
			return v
		case <-ctx.Done():
			v.err = ctx.Err()
			return v
		}
	}
	return v
}
