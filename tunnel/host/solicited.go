package host

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/upkeep"
)

// LinkAddress is an IPv6 address on an interface.
type LinkAddress struct {
	Address netip.Addr
	Link    int // interface index
}

// Solicited makes interfaces receive neighbor solicitations for announced IPv6
// addresses, which NICs and MLD-snooping switches filter by multicast group. A
// proxy neighbor entry joins the group and, unlike a socket, outlives the agent.
//
// Its methods are safe for concurrent use, and act on the calling thread's
// network namespace. The zero value is ready to use.
type Solicited struct {
	mu   sync.Mutex
	want map[LinkAddress]bool
}

// Set joins the groups of exactly these addresses.
func (s *Solicited) Set(want map[LinkAddress]bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.want = maps.Clone(want)
	have, err := listSolicited()
	errs := []error{err}
	for a := range have {
		if !want[a] {
			errs = append(errs, a.remove())
		}
	}
	for a := range want {
		if !have[a] {
			errs = append(errs, a.add())
		}
	}
	return errors.Join(errs...)
}

// Keep restores the entries, which the kernel drops when their interface goes
// down. Pass it to [upkeep.Upkeep.Add].
func (s *Solicited) Keep(repairs *upkeep.Repairs) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.want) == 0 {
		return nil
	}
	have, err := listSolicited()
	if err != nil {
		return err
	}
	for a := range s.want {
		if !have[a] {
			repairs.Do("neighbour", "the proxy neighbor entry for "+a.Address.String(), a.add)
		}
	}
	return nil
}

func removeSolicited() error { return new(Solicited).Set(nil) }

func (a LinkAddress) add() error {
	if err := a.request(unix.RTM_NEWNEIGH, unix.NLM_F_CREATE|unix.NLM_F_REPLACE); err != nil {
		return fmt.Errorf("adding a proxy neighbor entry for %s on interface %d: %w", a.Address, a.Link, err)
	}
	return nil
}

func (a LinkAddress) remove() error {
	if err := a.request(unix.RTM_DELNEIGH, 0); err != nil && !errors.Is(err, unix.ENOENT) &&
		!errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("removing the proxy neighbor entry for %s on interface %d: %w", a.Address, a.Link, err)
	}
	return nil
}

// request is encoded here because the library lacks NDA_PROTOCOL, which marks
// an entry as ours.
func (a LinkAddress) request(kind, flags int) error {
	req := nl.NewNetlinkRequest(kind, flags|unix.NLM_F_ACK)
	req.AddData(&netlink.Ndmsg{
		Family: unix.AF_INET6, Index: uint32(a.Link), State: netlink.NUD_PERMANENT, Flags: netlink.NTF_PROXY,
	})
	req.AddData(nl.NewRtAttr(netlink.NDA_DST, a.Address.AsSlice()))
	req.AddData(nl.NewRtAttr(netlink.NDA_PROTOCOL, []byte{marks.OwnProtocol}))
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

func listSolicited() (map[LinkAddress]bool, error) {
	messages, err := rtnl.Dump(func() ([][]byte, error) {
		req := nl.NewNetlinkRequest(unix.RTM_GETNEIGH, unix.NLM_F_DUMP)
		req.AddData(&netlink.Ndmsg{Family: unix.AF_INET6, Flags: netlink.NTF_PROXY})
		return req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEIGH)
	})
	if err != nil {
		return nil, fmt.Errorf("listing proxy neighbor entries: %w", err)
	}
	have := map[LinkAddress]bool{}
	for _, m := range messages {
		entry, err := netlink.NeighDeserialize(m)
		if err != nil {
			return nil, fmt.Errorf("reading a proxy neighbor entry: %w", err)
		}
		attrs, _ := nl.ParseRouteAttrAsMap(m[unix.SizeofNdMsg:]) // It has just been parsed.
		if protocol := attrs[netlink.NDA_PROTOCOL].Value; len(protocol) == 1 && protocol[0] == marks.OwnProtocol {
			a, _ := netip.AddrFromSlice(entry.IP)
			have[LinkAddress{a, entry.LinkIndex}] = true
		}
	}
	return have, nil
}
