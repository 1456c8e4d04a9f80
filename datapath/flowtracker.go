package datapath

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cilium/ebpf"

	"causeway/identity"
)

// tracker manages connection tracking for flows in the kernel; see
// bpf/lib/flow_table.h.
type tracker struct {
	enabled  bool
	log      *slog.Logger
	programs trackerPrograms
	events   *ebpf.Map
	counters *ebpf.Map

	// capacity, open and evicted describe the table as of the last sweep.
	capacity      int
	open, evicted atomic.Uint64

	// reading guards the fields up to mu, which belong to the one reader.
	reading atomic.Bool
	// lost is the kernel's count of lost events that has been reported.
	lost      uint64
	evictions evictions

	// A rejected connect() has no source address, so pods are also known by their
	// network namespace's cookie, and by their interface index.
	mu          sync.Mutex
	byNamespace map[uint64]sender
	byLink      map[int]sender
}

// sender is a local pod or the node.
type sender struct {
	identity  identity.Number
	addresses []netip.Addr
	namespace uint64
}

// flowMaps hold nothing that forwarding needs, so they can be replaced. So can
// flow_datagrams, on its own.
var flowMaps = []string{bpfMapFlowTable, bpfMapFlowEvents, bpfMapFlowCounters, bpfMapFlowLimits}

// configureFlows compiles flow tracking out of an object's programs and shrinks
// its maps, unless it is enabled.
func configureFlows(spec *ebpf.CollectionSpec, enabled bool) error {
	if enabled {
		return nil
	}

	for _, name := range append([]string{bpfMapFlowDatagrams}, flowMaps...) {
		switch m := spec.Maps[name]; {
		case m == nil:
		case m.Type == ebpf.RingBuf:
			m.MaxEntries = uint32(os.Getpagesize())
		default:
			m.MaxEntries = 1
		}
	}

	if v := spec.Variables["flows_enabled"]; v != nil {
		if err := v.Set(uint8(0)); err != nil {
			return fmt.Errorf("disable flows: %w", err)
		}
	}
	return nil
}

func (d *Datapath) loadTracker(
	cfg Config, maps *bpfMaps, namespace uint64, variables map[string]any, l *loader,
) (err error) {
	if cfg.DisableFlows {
		return nil
	}

	t := &d.tracker
	t.enabled = true
	t.log = d.log
	t.events = maps.FlowEvents
	t.counters = maps.FlowCounters
	t.capacity = int(maps.FlowTable.MaxEntries())
	node := sender{
		identity:  identity.Host,
		addresses: []netip.Addr{cfg.NodeAddress.Unmap(), cfg.NodeOther.Unmap()},
	}
	t.byNamespace = map[uint64]sender{namespace: node}
	t.byLink = map[int]sender{}

	// Do not report events that were lost before this agent started.
	if t.lost, err = t.count(bpfFlowCounterCOUNTER_LOST); err != nil {
		return err
	}

	started, err := t.count(bpfFlowCounterCOUNTER_STARTED)
	if err != nil {
		return err
	}
	t.evictions.inherited = started > 0
	return l.load(&t.programs, _TrackerBytes, variables)
}

// count sums a counter over the CPUs.
func (t *tracker) count(counter bpfFlowCounter) (sum uint64, err error) {
	var perCPU []uint64
	if err := t.counters.Lookup(uint32(counter), &perCPU); err != nil {
		return 0, fmt.Errorf("read the flow counters: %w", err)
	}
	for _, n := range perCPU {
		sum += n
	}
	return sum, nil
}

// rememberPod records a connected pod. Calls are serialized by [EndpointMap].
func (t *tracker) rememberPod(ep identity.Endpoint) {
	if !t.enabled {
		return
	}

	t.mu.Lock()
	pod, known := t.byLink[ep.IfIndex]
	t.mu.Unlock()
	if !known && ep.NetNS != "" {
		var err error
		if pod.namespace, err = podCookie(ep); err != nil {
			t.log.Debug("flows cannot name a pod's connections to Services without backends",
				"endpoint", ep.ID(), "error", err)
		}
	}

	pod.identity, pod.addresses = ep.Identity, ep.Addresses()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byLink[ep.IfIndex] = pod
	if pod.namespace != 0 {
		t.byNamespace[pod.namespace] = pod
	}
}

func (t *tracker) forgetPod(ifindex int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	pod, known := t.byLink[ifindex]
	if !known {
		return
	}

	delete(t.byLink, ifindex)
	for _, other := range t.byLink {
		if other.namespace == pod.namespace {
			return // Its veth was replaced.
		}
	}
	delete(t.byNamespace, pod.namespace)
}

// attribute corrects the source of a drop whose address does not identify it.
func (t *tracker) attribute(e *FlowEvent, raw *bpfFlowEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch bpfDropReason(raw.Detail) {
	case bpfDropReasonDROP_NO_BACKEND:
		if e.Ingress || e.Source.Port() != 0 { // A packet, and not a socket.
			return
		}
		pod := t.byNamespace[raw.Origin]
		e.Source = netip.AddrPort{}
		e.SourceIdentity = pod.identity
		for _, a := range pod.addresses {
			if a.IsValid() && (!e.Source.IsValid() || a.Is4() == e.Destination.Addr().Is4()) {
				e.Source = netip.AddrPortFrom(a, 0)
			}
		}
	case bpfDropReasonDROP_SPOOFED_ADDRESS, bpfDropReasonDROP_NOT_IP, bpfDropReasonDROP_MALFORMED:
		if pod, ok := t.byLink[int(raw.Origin)]; ok && !e.Ingress {
			e.SourceIdentity = pod.identity
		}
	case bpfDropReasonDROP_NO_TUNNEL_KEY, bpfDropReasonDROP_UNKNOWN_NODE, bpfDropReasonDROP_FOREIGN_IDENTITY:
		e.SourceIdentity = identity.Unknown
	}
}
