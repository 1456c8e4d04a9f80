package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The CNI bandwidth plugin limits a pod's ingress with a root qdisc on the host side of its
// veth. For egress, a filter there redirects all packets to an ifb device with such a qdisc.
//
// Tunneled packets would miss both. Incoming ones are therefore sent through the veth; see
// ENDPOINT_SHAPED. Outgoing ones cannot visit the ifb first, because the kernel runs no tc
// program when they return. A filter on the tunnel device sends them there instead.

// shaperPriority is that of the filters that lead to an ifb. They follow our programs.
const shaperPriority = 0xce

// podLimits describes the bandwidth limits on a pod's veth.
type podLimits struct {
	ingress bool
	// ifb is the index of the device that limits egress, or 0.
	ifb int
}

func findPodLimits(ifindex int) (podLimits, error) {
	var limits podLimits

	root, err := qdiscKind(ifindex, netlink.HANDLE_ROOT)
	if err != nil {
		return limits, err
	}
	limits.ingress = root == "tbf" || root == "htb"

	filters, err := listFilters(ifindex, ingress)
	for _, f := range filters {
		if ifb := shaperOf(f); ifb != 0 {
			limits.ifb = ifb
		}
	}
	return limits, err
}

// shaperOf returns the index of the ifb to which a filter redirects all packets, or 0.
func shaperOf(f netlink.Filter) int {
	u32, ok := f.(*netlink.U32)
	if !ok || u32.Sel == nil || u32.RedirIndex == 0 {
		return 0
	}
	if slices.ContainsFunc(u32.Sel.Keys, func(k netlink.TcU32Key) bool { return k.Mask != 0 }) {
		return 0
	}

	link, err := netlink.LinkByIndex(u32.RedirIndex)
	if err != nil || link.Type() != "ifb" {
		return 0
	}
	return u32.RedirIndex
}

// addShaperFilter redirects the packets that match sel, or all if it is nil, to an ifb.
func addShaperFilter(ifindex int, at hook, sel *netlink.TcU32Sel, ifb int) error {
	err := netlink.FilterAdd(&netlink.U32{
		LinkIndex: ifindex, Parent: at.parent(), Priority: shaperPriority, Protocol: unix.ETH_P_ALL,
		Sel:        sel,
		RedirIndex: ifb,
	})
	if err != nil {
		return fmt.Errorf("add the filter for a pod's bandwidth limit to device %d: %w",
			ifindex, err)
	}
	return nil
}

// tunnelShaper manages the tunnel device's filters for pods' egress limits. It keeps
// SETTING_TUNNEL_SHAPED set while there is one, because compact TCP would leave before it.
type tunnelShaper struct {
	tunnel   int
	settings *table[uint32, uint32]
	// chained is false in cni mode, which has no limits, but may inherit filters.
	chained bool
}

// adopt extends a pod's limits to its tunneled packets. It returns the endpoint's flags for that.
func (s tunnelShaper) adopt(ep bpfEndpoint) (flags uint8, err error) {
	if !s.chained {
		return 0, nil
	}

	limits, err := findPodLimits(int(ep.Ifindex))
	if limits.ingress {
		flags = uint8(bpfEndpointFlagENDPOINT_SHAPED)
	}

	if err != nil {
		return flags, err
	}

	if limits.ifb != 0 {
		if err := s.setShaped(true); err != nil {
			return flags, err
		}
	}

	filters, err := listFilters(s.tunnel, egress)
	if err != nil {
		return flags, err
	}

	// An earlier pod may have had the same MAC. Its filter would drop this one's packets.
	sel := fromMAC(ep.Mac)
	exists := false
	err = removeFilters(filters, func(f netlink.Filter) bool {
		u32, ok := f.(*netlink.U32)
		if !ok || u32.Sel == nil || !slices.Equal(u32.Sel.Keys, sel.Keys) {
			return false
		}
		current := limits.ifb != 0 && u32.RedirIndex == limits.ifb
		exists = exists || current
		return !current
	})
	if err != nil || exists {
		return flags, err
	}
	if limits.ifb == 0 {
		return flags, s.followFilters()
	}

	if err := ensureClsact(s.tunnel, false); err != nil {
		return flags, err
	}
	return flags, addShaperFilter(s.tunnel, egress, sel, limits.ifb)
}

// prune removes the filters of pods that are no longer connected.
func (s tunnelShaper) prune(endpoints *table[bpfEndpointKey, bpfEndpoint]) error {
	filters, err := s.filters()
	if err != nil {
		return err
	}
	if len(filters) == 0 {
		return s.setShaped(false)
	}

	connected := map[[2]netlink.TcU32Key]bool{}
	for _, ep := range endpoints.all(&err) {
		connected[[2]netlink.TcU32Key(fromMAC(ep.Mac).Keys)] = true
	}

	if err != nil {
		return err
	}

	err = removeFilters(filters, func(f netlink.Filter) bool {
		return !connected[[2]netlink.TcU32Key(f.(*netlink.U32).Sel.Keys)]
	})
	return errors.Join(err, s.followFilters())
}

// filters returns those that match a pod's MAC, which are all of type *netlink.U32.
func (s tunnelShaper) filters() ([]netlink.Filter, error) {
	all, err := listFilters(s.tunnel, egress)
	return slices.DeleteFunc(all, func(f netlink.Filter) bool {
		u32, ok := f.(*netlink.U32)
		return !ok || u32.Priority != shaperPriority || u32.Sel == nil || len(u32.Sel.Keys) != 2
	}), err
}

// followFilters derives the setting from the kernel's filters, which outlive the agent.
func (s tunnelShaper) followFilters() error {
	filters, err := s.filters()
	if err != nil {
		return err
	}
	return s.setShaped(len(filters) > 0)
}

func (s tunnelShaper) setShaped(shaped bool) error {
	value := uint32(0)
	if shaped {
		value = 1
	}
	return s.settings.put(uint32(bpfSettingSETTING_TUNNEL_SHAPED), value)
}

// fromMAC matches a source MAC, which the pod program has verified. Unlike the source IP, it
// does not match the packets that have passed the host stack, and so the limit already.
func fromMAC(mac [6]byte) *netlink.TcU32Sel {
	// Offsets count from the IP header, which follows the MAC and the 2-byte EtherType.
	return &netlink.TcU32Sel{
		Flags: netlink.TC_U32_TERMINAL,
		Keys: []netlink.TcU32Key{
			{Off: -8, Mask: 0xffffffff, Val: binary.BigEndian.Uint32(mac[:4])},
			{Off: -4, Mask: 0xffff0000, Val: uint32(binary.BigEndian.Uint16(mac[4:])) << 16},
		},
	}
}
