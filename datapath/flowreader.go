package datapath

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"

	"causeway/identity"
	"causeway/internal/wait"
)

// ErrFlowsDisabled is returned by [Datapath.ReadFlows] if [Config.DisableFlows] is set.
var ErrFlowsDisabled = errors.New("flows are disabled on this node")

const (
	// The programs never wake the reader. It polls, and faster while the ring fills
	// by more than an eighth between polls.
	flowPoll      = 100 * time.Millisecond
	flowBusyPoll  = 20 * time.Millisecond
	sweepInterval = time.Second
	flowBatch     = 256
	// dnsBytes is DNS_BYTES_MAX of bpf/lib/flow_parse.h.
	dnsBytes = 512
	flagSYN  = 0x02
)

// ReadFlows delivers flow events in batches until ctx ends, and then returns
// nil. Only one call may run at a time.
//
// deliver runs on the caller's goroutine and must not keep the slice, which is
// reused. lost is the number of events that were discarded since the previous
// batch, because the ring was full, a rate limit applied, or a connection was
// evicted from the table. A slow deliver loses events, and never delays packets.
// The counts of a lost event are added to the connection's next one.
func (d *Datapath) ReadFlows(
	ctx context.Context, deliver func(events []FlowEvent, lost uint64),
) error {
	r, err := d.tracker.newReader(deliver)
	if err != nil {
		return err
	}
	defer r.close()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for swept := time.Duration(0); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
		pause := wait.Aligned(flowPoll)
		if r.ring.AvailableBytes() > r.ring.BufferSize()/8 {
			pause = flowBusyPoll
		}

		timer.Reset(pause)
		if now := uptime(); now-swept >= sweepInterval {
			swept, err = now, r.sweep(now)
		} else {
			err = r.drain()
		}

		if err != nil {
			return err
		}
	}
}

type flowReader struct {
	*tracker
	ring    *ringbuf.Reader
	deliver func([]FlowEvent, uint64)
	record  ringbuf.Record
	batch   []FlowEvent
	// messages holds the batch's DNS messages.
	messages []byte
	// pending is the loss that the next batch reports.
	pending uint64
}

func (t *tracker) newReader(deliver func([]FlowEvent, uint64)) (*flowReader, error) {
	if !t.enabled {
		return nil, ErrFlowsDisabled
	}
	if t.reading.Swap(true) {
		return nil, errors.New("flow events already have a reader")
	}

	ring, err := ringbuf.NewReader(t.events)
	if err != nil {
		t.reading.Store(false)
		return nil, fmt.Errorf("open the ring of flow events: %w", err)
	}

	ring.SetDeadline(time.Unix(1, 0)) // never blocks
	return &flowReader{
		tracker: t, ring: ring, deliver: deliver,
		batch: make([]FlowEvent, 0, flowBatch), messages: make([]byte, 0, 32*dnsBytes),
	}, nil
}

func (r *flowReader) close() {
	_ = r.ring.Close() // It only unmaps.
	r.reading.Store(false)
}

// drain delivers the events that are in the ring. It ignores newer ones, so
// that a flood delays neither the sweep nor the return of ReadFlows.
func (r *flowReader) drain() error {
	lost, err := r.count(bpfFlowCounterCOUNTER_LOST)
	if err != nil {
		return err
	}

	r.pending = r.pending + lost - r.lost
	r.lost = lost
	boot := time.Now().Add(-uptime()).Round(0)
	for left := r.ring.AvailableBytes(); left > 0; {
		err := r.ring.ReadInto(&r.record)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue // left over from an earlier call
		}
		if err != nil {
			return fmt.Errorf("read the ring of flow events: %w", err)
		}
		const header = 8 // Records are also aligned to it.
		left -= header + (len(r.record.RawSample)+header-1)&^(header-1)
		r.add(r.record.RawSample, boot)
		if len(r.batch) == cap(r.batch) || cap(r.messages)-len(r.messages) < dnsBytes {
			r.flush()
		}
	}

	r.flush()
	return nil
}

func (r *flowReader) flush() {
	if len(r.batch) > 0 || r.pending > 0 {
		r.deliver(r.batch, r.pending)
	}
	r.batch = r.batch[:0]
	r.messages = r.messages[:0]
	r.pending = 0
}

// add appends a ring record to the batch.
func (r *flowReader) add(sample []byte, boot time.Time) {
	var raw bpfFlowEvent
	size := int(unsafe.Sizeof(raw))
	if len(sample) < size {
		r.pending++
		return
	}

	copy(unsafe.Slice((*byte)(unsafe.Pointer(&raw)), size), sample)
	r.batch = append(r.batch, raw.decode(boot))
	switch e := &r.batch[len(r.batch)-1]; e.Kind {
	case FlowDropped:
		r.attribute(e, &raw)
	case FlowDNS:
		at := len(r.messages)
		r.messages = append(r.messages, sample[size:]...)
		e.DNS = r.messages[at:len(r.messages):len(r.messages)]
		e.Response = raw.Detail == 0
	}
}

// sweep makes the kernel report long-lived and idle connections, and delivers
// all events. now is the time since boot.
func (r *flowReader) sweep(now time.Duration) error {
	started, err := r.count(bpfFlowCounterCOUNTER_STARTED)
	if err != nil {
		return err
	}

	// A pass stops when the ring is half full. The limit is for a ring that packets
	// keep full; the next sweep continues.
	result := trackerFlowSweep{Unfinished: 1}
	for pass := 0; result.Unfinished != 0 && pass < 16; pass++ {
		if err := r.drain(); err != nil {
			return err
		}
		in := trackerFlowSweep{Now: uint32(now / time.Second)}
		if _, err := r.programs.SweepFlows.Run(&ebpf.RunOptions{Context: &in, ContextOut: &result}); err != nil {
			return fmt.Errorf("sweep the table of flows: %w", err)
		}
	}

	ended, err := r.count(bpfFlowCounterCOUNTER_ENDED)
	if err != nil {
		return err
	}

	if result.Unfinished == 0 {
		evicted := r.evictions.update(int64(started - ended - uint64(result.Open)))
		r.pending += evicted
		r.evicted.Add(evicted)
		r.open.Store(uint64(result.Open))
	}
	return r.drain()
}

// evictions counts the open connections that the table has evicted, each of which
// has lost its last event. The kernel does not report them.
type evictions struct {
	// inherited means that the next count predates this agent.
	inherited          bool
	previous, reported int64
}

// update takes the number of connections that started before a sweep and that
// neither ended nor were found by it, and returns the new evictions. A sweep
// can miss an entry that moves, so two consecutive sweeps must agree.
func (v *evictions) update(missing int64) uint64 {
	if v.inherited {
		v.inherited = false
		v.reported = max(missing, 0)
	}
	sure := max(min(missing, v.previous), v.reported)
	added := sure - v.reported
	v.previous = missing
	v.reported = sure
	return uint64(added)
}

// decode orients an event from the kernel's local and remote end to source and
// destination. boot is the time at which the kernel's clock was 0.
func (raw *bpfFlowEvent) decode(boot time.Time) FlowEvent {
	state := bpfFlowState(raw.State)
	tuple := &raw.Tuple
	info := &raw.Info
	e := FlowEvent{
		Time: boot.Add(time.Duration(raw.Time)), Kind: FlowKind(raw.Kind),
		Ingress:  state&bpfFlowStateSTATE_INBOUND != 0,
		Protocol: tuple.Protocol, ICMPType: info.IcmpType, ICMPCode: info.IcmpCode,
		SourceIdentity:      identity.Number(info.LocalIdentity),
		DestinationIdentity: identity.Number(info.RemoteIdentity),
		Flags:               uint8(state >> 8), ReplyFlags: uint8(state),
		Encrypted:     state&bpfFlowStateSTATE_ENCRYPTED != 0,
		Redirected:    state&bpfFlowStateSTATE_REDIRECTED != 0,
		Authenticated: state&bpfFlowStateSTATE_AUTHENTICATED != 0,
		Overdue:       state&bpfFlowStateSTATE_OVERDUE != 0,
	}

	// A backend whose late SYN-ACK wins has got the connection after all.
	e.Moved = state&bpfFlowStateSTATE_MOVED != 0 && e.ReplyFlags&flagSYN == 0
	e.Began = e.Time
	if info.Began != 0 {
		e.Began = boot.Add(time.Duration(info.Began))
	}
	if tuple.Local.Bytes != tuple.Remote.Bytes || tuple.Protocol != 0 {
		e.Source = netip.AddrPortFrom(bpfIpAddr(tuple.Local).addr(), toBE16(tuple.LocalPort))
		e.Destination = netip.AddrPortFrom(bpfIpAddr(tuple.Remote).addr(), toBE16(tuple.RemotePort))
	}
	if info.ServicePort != 0 {
		e.Service = netip.AddrPortFrom(bpfIpAddr(info.Service).addr(), toBE16(info.ServicePort))
	}

	out := 1
	back := 0 // FLOW_SENT and FLOW_RECEIVED
	if e.Ingress {
		out, back = back, out
		e.Source, e.Destination = e.Destination, e.Source
		e.SourceIdentity, e.DestinationIdentity = e.DestinationIdentity, e.SourceIdentity
		e.Flags, e.ReplyFlags = e.ReplyFlags, e.Flags
	}

	e.Total = FlowCounts{raw.Total.Packets[out], raw.Total.Bytes[out], raw.Total.Packets[back], raw.Total.Bytes[back]}
	e.Added = FlowCounts{raw.Added.Packets[out], raw.Added.Bytes[out], raw.Added.Packets[back], raw.Added.Bytes[back]}
	switch verdict := bpfFlowState(raw.Detail); {
	case e.Kind == FlowDropped:
		e.Reason = dropReasons[bpfDropReason(raw.Detail)]
	case e.Kind != FlowVerdict:
	case verdict == bpfFlowStateSTATE_DENIED:
		e.Verdict = PolicyDenied
		e.Reason = DropPolicy
		e.Authenticated = false
	case verdict == bpfFlowStateSTATE_AUDITED:
		e.Verdict = PolicyAudited
	default:
		e.Verdict = PolicyAllowed
	}
	return e
}
