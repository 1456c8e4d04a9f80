// Package pathmtu removes outdated path MTUs from the kernel's route cache.
//
// Linux keeps an MTU from an ICMP error for ten minutes, for all traffic to that
// address. It meanwhile fragments or drops larger tunnel packets itself, so no probe
// through the tunnel can tell that the path has widened.
package pathmtu

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// flushFile makes the kernel forget all IPv4 path MTUs. It cannot forget just one.
const flushFile = "/proc/sys/net/ipv4/route/flush"

// Recheck forgets the learned path MTU to an address, unless a router confirms it
// within timeout. It asks with a datagram of zeros, so the port must be one that
// firewalls pass and whose server ignores those. It reports whether it forgot one.
func Recheck(to netip.AddrPort, timeout time.Duration) (bool, error) {
	route, err := learned(to.Addr())
	if err != nil || route == nil {
		return false, err
	}

	rejected, err := isRejected(to, route.MTU+1, timeout)
	if err != nil || rejected {
		return false, err
	}

	if to.Addr().Is4() {
		err = os.WriteFile(flushFile, []byte("1"), 0)
	} else {
		err = netlink.RouteDel(&netlink.Route{
			Dst: route.Dst, LinkIndex: route.LinkIndex, Gw: route.Gw, Table: route.Table, Flags: unix.RTM_F_CLONED,
		})
	}
	if err != nil {
		return false, fmt.Errorf("removing the path MTU to %s from the route cache: %w", to.Addr(), err)
	}
	return true, nil
}

// learned returns the cached route to an address, or nil if its MTU is the configured one.
func learned(to netip.Addr) (*netlink.Route, error) {
	cached, err := netlink.RouteGet(to.AsSlice())
	if err != nil || len(cached) == 0 || cached[0].MTU == 0 {
		return nil, err
	}

	configured, err := netlink.RouteGetWithOptions(to.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(configured) == 0 || configured[0].MTU == cached[0].MTU {
		return nil, err
	}
	return &cached[0], nil
}

// isRejected sends an IP packet of size bytes with DF, regardless of the learned MTU,
// and reports whether an ICMP error says that it was too large.
func isRejected(to netip.AddrPort, size int, timeout time.Duration) (bool, error) {
	headers := 20 + 8
	level := unix.IPPROTO_IP
	option := unix.IP_MTU_DISCOVER
	value := unix.IP_PMTUDISC_PROBE
	if to.Addr().Is6() {
		headers = 40 + 8
		level = unix.IPPROTO_IPV6
		option = unix.IPV6_MTU_DISCOVER
		value = unix.IPV6_PMTUDISC_PROBE
	}

	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return false, err
	}
	defer conn.Close()
	raw, err := conn.SyscallConn()
	if err != nil {
		return false, err
	}
	var failed error
	err = raw.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), level, option, value) })
	if err := errors.Join(err, failed, conn.SetDeadline(time.Now().Add(timeout))); err != nil {
		return false, err
	}

	_, err = conn.Write(make([]byte, size-headers))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return errors.Is(err, unix.EMSGSIZE), nil
}
