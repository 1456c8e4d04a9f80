// Package fault injects packet loss into the test-bed's underlay. It drops all
// packets between two addresses, a percentage, or those above an MTU, and can
// redirect the rest to a router or a delay line. Nodes do not use it.
package fault

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/cilium/ebpf"

	"causeway/datapath"
	"causeway/internal/l4"
)

// Faults is a set of injected faults. They are pinned and persist until cleared.
type Faults struct {
	objects faultObjects
	links   string // directory of the pinned links
}

// Flow selects the packets that a fault affects. If several match, the highest
// loss applies.
type Flow struct {
	// From and To are underlay addresses. If both are zero, all packets match.
	From netip.Addr `json:"from,omitzero"`
	To   netip.Addr `json:"to,omitzero"`
	// Protocol and Port match the source or destination port; zero matches all
	// packets. They require From and To.
	Protocol l4.Protocol `json:"protocol,omitempty"`
	Port     uint16      `json:"port,omitempty"`
}

func (f Flow) String() string {
	if f == (Flow{}) {
		return "every packet"
	}
	s := fmt.Sprintf("%v -> %v", f.From, f.To)
	if f.Port != 0 {
		s += fmt.Sprintf(" port %d/%s", f.Port, f.Protocol)
	}
	return s
}

// Fault is a flow whose packets are lost.
type Fault struct {
	Flow
	// Percent is the loss rate, from 0 to 100.
	Percent float64 `json:"percent"`
	// Lost counts the packets lost so far.
	Lost uint64 `json:"lost"`
}

// MTU limits in bytes: the IPv4 minimum (RFC 791) and the largest IPv4 packet.
// IPv6 requires 1280 (RFC 8200), but a faulty path may carry less.
const (
	MinMTU = 68
	MaxMTU = math.MaxUint16
)

// PathMTU is an MTU limit on the path from one underlay address to another.
type PathMTU struct {
	From netip.Addr `json:"from"`
	To   netip.Addr `json:"to"`
	// MTU is the largest IP packet that is carried, in bytes.
	MTU int `json:"mtu"`
	// Lost counts the oversized packets dropped.
	Lost uint64 `json:"lost"`
}

// Open opens the faults pinned in pinDir, or starts without any. Several processes may have
// them open.
func Open(pinDir string) (*Faults, error) {
	f := &Faults{links: filepath.Join(pinDir, "links")}
	if err := os.MkdirAll(f.links, 0o700); err != nil {
		return nil, fmt.Errorf("making the directory for pinned links: %w", err)
	}
	spec, err := loadFault()
	if err != nil {
		return nil, err
	}
	opts := &ebpf.CollectionOptions{Maps: ebpf.MapOptions{PinPath: pinDir}}
	if err := spec.LoadAndAssign(&f.objects, opts); err != nil {
		return nil, fmt.Errorf("loading the fault program with the maps in %s: %w", pinDir, err)
	}
	return f, nil
}

// Close releases the file descriptors. The faults stay active.
func (f *Faults) Close() error { return f.objects.Close() }

// Attach applies the faults to the ingress of an underlay bridge port in the
// calling thread's network namespace.
func (f *Faults) Attach(ifindex int) error {
	return datapath.AttachIngress(f.links, "fault-"+strconv.Itoa(ifindex), ifindex, f.objects.Lose)
}

// SetLoss drops a percentage of a flow's packets; 0 clears the fault.
func (f *Faults) SetLoss(flow Flow, percent float64) error {
	key, err := flow.key()
	if err != nil {
		return err
	}
	if !(percent >= 0 && percent <= 100) {
		return fmt.Errorf("loss of %v%% is not between 0 and 100", percent)
	}
	if percent == 0 {
		return remove(f.objects.Faults, key)
	}
	return put(f.objects.Faults, key, faultFault{Loss: uint32(percent / 100 * math.MaxUint32)})
}

// SetMTU drops packets from one underlay address to another that exceed mtu
// bytes, including the IP header; 0 clears the limit. Drops are silent, as on
// paths that filter ICMP. GSO packets are measured by their segment size.
func (f *Faults) SetMTU(from, to netip.Addr, mtu int) error {
	if err := checkPair(from, to); err != nil {
		return fmt.Errorf("an MTU is %w", err)
	}
	key := faultPathKey{From: toIP(from), To: toIP(to)}
	if mtu == 0 {
		return remove(f.objects.Paths, key)
	}
	if mtu < MinMTU || mtu > MaxMTU {
		return fmt.Errorf("an MTU of %d bytes is not between %d and %d", mtu, MinMTU, MaxMTU)
	}
	return put(f.objects.Paths, key, faultPath{Mtu: uint32(mtu)})
}

// checkPair validates the source and destination of a fault.
func checkPair(from, to netip.Addr) error {
	if !from.IsValid() || !to.IsValid() || from.Unmap().Is4() != to.Unmap().Is4() {
		return fmt.Errorf("between two addresses of one family, not %q and %q", from, to)
	}
	return nil
}

func (f Flow) key() (key faultFaultKey, err error) {
	if f == (Flow{}) {
		return key, nil
	}
	if err := checkPair(f.From, f.To); err != nil {
		return key, fmt.Errorf("faults are %w", err)
	}
	key.From, key.To = toIP(f.From), toIP(f.To)
	if f.Port == 0 && f.Protocol == "" {
		return key, nil
	}
	if f.Port == 0 {
		return key, fmt.Errorf("a fault of %s alone needs a port", f.Protocol)
	}
	key.Port = toBE16(f.Port)
	key.Protocol, err = toProtocol(f.Protocol)
	return key, err
}

func (k faultFaultKey) flow() Flow {
	if k == (faultFaultKey{}) {
		return Flow{}
	}
	f := Flow{From: k.From.addr(), To: k.To.addr()}
	if k.Port != 0 {
		f.Port = toBE16(k.Port)
		f.Protocol = protocols[k.Protocol]
	}
	return f
}

// Clear removes all faults, including MTU limits and redirects.
func (f *Faults) Clear() error {
	var err error
	var keys []faultFaultKey
	for key := range all[faultFaultKey, faultFault](f.objects.Faults, &err) {
		keys = append(keys, key)
	}
	errs := []error{err, f.SetRedirects(nil), f.SetRouters(nil)}
	for _, key := range keys {
		errs = append(errs, remove(f.objects.Faults, key))
	}
	paths, err := f.ListMTUs()
	errs = append(errs, err)
	for _, p := range paths {
		errs = append(errs, f.SetMTU(p.From, p.To, 0))
	}
	return errors.Join(errs...)
}

// ListMTUs returns the paths that have an MTU, ordered by address.
func (f *Faults) ListMTUs() (list []PathMTU, err error) {
	for key, value := range all[faultPathKey, faultPath](f.objects.Paths, &err) {
		list = append(list, PathMTU{From: key.From.addr(), To: key.To.addr(), MTU: int(value.Mtu), Lost: value.Lost})
	}
	slices.SortFunc(list, func(a, b PathMTU) int { return cmp.Or(a.From.Compare(b.From), a.To.Compare(b.To)) })
	return list, err
}

// List returns the faults, ordered by address, protocol and port.
func (f *Faults) List() (list []Fault, err error) {
	for key, value := range all[faultFaultKey, faultFault](f.objects.Faults, &err) {
		list = append(list, Fault{
			Flow: key.flow(), Percent: float64(value.Loss) / math.MaxUint32 * 100, Lost: value.Lost,
		})
	}
	slices.SortFunc(list, func(a, b Fault) int {
		return cmp.Or(a.From.Compare(b.From), a.To.Compare(b.To), cmp.Compare(a.Protocol, b.Protocol),
			cmp.Compare(a.Port, b.Port))
	})
	return list, err
}
