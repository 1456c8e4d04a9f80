package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/lb/routing"
)

// SetHandover selects the connections to pod IPs that are taken over from Cilium's
// ClusterMesh: none, the new ones, or the open ones too. It needs Config.Handover.
func (m *TunnelMap) SetHandover(fresh, open bool) error {
	var stage uint32 // enum handover_stage
	if open {
		stage = 2
	} else if fresh {
		stage = 1
	}
	return m.handover.put(0, stage)
}

// UnreservedPorts counts the connections for which bpf/lib/handover_ports.h found no port.
func (m *TunnelMap) UnreservedPorts() uint64 { return m.unreserved() }

// HostSocket is a connected socket of the host.
type HostSocket struct {
	Local, Remote netip.AddrPort
	UDP           bool
}

// RoutedHostSockets returns the sockets that a change of the host's routes would divert.
// Those of the proxies, and those that are bound to the tunnel, are not among them. After
// an error, the result is incomplete.
func RoutedHostSockets() (all []HostSocket, failed error) {
	addresses, failed := net.InterfaceAddrs()
	own := map[netip.Addr]bool{}
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			own[p.Addr()] = !routing.Contains(identity.MeshTunnelRanges, p.Addr())
		}
	}

	end := func(ip net.IP, port uint16) netip.AddrPort {
		a, _ := netip.AddrFromSlice(ip)
		return netip.AddrPortFrom(a.Unmap(), port)
	}
	for protocol, list := range map[string]func(uint8) ([]*netlink.Socket, error){
		"TCP": netlink.SocketDiagTCP, "UDP": netlink.SocketDiagUDP,
	} {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := list(family)
			if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
				failed = fmt.Errorf("list %s sockets, which needs a kernel with CONFIG_INET_%[1]s_DIAG: %w", protocol, err)
			}
			for _, s := range sockets {
				local := end(s.ID.Source, s.ID.SourcePort)
				if s.State == unix.BPF_TCP_ESTABLISHED && s.ID.Interface == 0 && own[local.Addr()] {
					all = append(all, HostSocket{local, end(s.ID.Destination, s.ID.DestinationPort), protocol == "UDP"})
				}
			}
		}
	}
	return all, failed
}
