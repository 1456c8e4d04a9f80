package links

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"causeway/datapath"
	"causeway/identity"
)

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

// endsOf returns the underlay addresses of the path to a node. There are none over
// transit, whose links forbid fragments.
func (ls *Links) endsOf(node identity.Node) datapath.EchoEnds {
	t := ls.cfg.Tables
	row, _, ok := t.Nodes.Get(t.DB.ReadTxn(), t.Nodes.ByKey(ls.cfg.Self.String()))
	if !ok || node.Path == identity.PathTransit {
		return datapath.EchoEnds{}
	}

	self := row.Object
	self.Path = node.Path // as the other node sees this one
	return datapath.EchoEnds{Local: self.Location(), Remote: node.Location()}
}

// sendBurst sends echoes of the given sizes in bytes between two nodes' pod-side
// addresses, followed by a minimum-size echo, and waits for the replies. Packets
// are rarely reordered, so echoes still missing shortly after the smallest were
// lost, however high the latency. If late is not nil, it gets the RTT of a
// smallest echo that is answered after the timeout. With ends, an echo that the
// underlay fragments counts as lost.
//
// With UDP segmentation offload, a packet may travel in one buffer with a
// larger one before it, and be dropped with it. The smaller packet ends the
// buffer. So a size that matters must not follow a larger one directly, and the
// smallest echo is repeated alone if it is overdue.
func (ls *Links) sendBurst(
	ctx context.Context, node identity.Node, ends datapath.EchoEnds, sizes []int, timing burstTiming,
	late func(time.Duration),
) burstResult {
	v := burstResult{
		delivered: make([]bool, len(sizes)), err: fmt.Errorf("%w within %s", errNoReply, timing.timeout),
	}
	smallest := len(sizes)
	repeat := len(sizes) + 1 // indexes
	replies := make(chan echoReply, repeat+1)
	var nonces []uint64
	defer func() { ls.forget(nonces...) }()
	send := func(index, size int) error {
		nonce, err := ls.send(
			func(rtt time.Duration) { replies <- echoReply{index, rtt} },
			func(nonce uint64) error { return ls.sendWhole(node, nonce, size, ends) })
		nonces = append(nonces, nonce)
		return err
	}
	for i, size := range append(slices.Clip(sizes), 0) {
		// EMSGSIZE means that the probe is too large for the local device.
		if err := send(i, size); err != nil && (i == smallest || !errors.Is(err, syscall.EMSGSIZE)) {
			v.err = err
			return v
		}
	}
	timer := time.NewTimer(timing.timeout)
	overdue := time.NewTimer(timing.overdue)
	defer timer.Stop()
	defer overdue.Stop()
	for v.err != nil || slices.Contains(v.delivered, false) {
		select {
		case a := <-replies:
			if a.index < smallest {
				v.delivered[a.index] = true
				if v.err != nil {
					timer.Reset(timing.timeout) // the rest may be queued on a slow link
				}
			} else if v.err != nil {
				v.rtt = a.rtt
				v.err = nil
				v.repeated = a.index == repeat
				overdue.Stop()
				timer.Reset(timing.grace(a.rtt))
			}
		case <-overdue.C:
			_ = send(repeat, 0) // on failure, the burst times out
		case <-timer.C:
			if v.err != nil && late != nil {
				ls.awaitLate(nonces[smallest], late)
				nonces = slices.Delete(nonces, smallest, smallest+1)
			}
			return v
		case <-ctx.Done():
			v.err = ctx.Err()
			return v
		}
	}
	return v
}

// awaitLate passes the reply to a pending echo to late, if it comes within
// maxTimeout.
func (ls *Links) awaitLate(nonce uint64, late func(time.Duration)) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if e, ok := ls.pending[nonce]; ok {
		ls.pending[nonce] = pendingEcho{e.at, late}
		time.AfterFunc(maxTimeout, func() { ls.forget(nonce) })
	}
}

// sendWhole sends an echo that gets no reply if the path between the ends fragments it.
func (ls *Links) sendWhole(node identity.Node, nonce uint64, size int, ends datapath.EchoEnds) error {
	return ls.cfg.Echo.SendWhole(node.PodSide(), nonce, size, ends)
}
