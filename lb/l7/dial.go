package l7

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/share"
	"causeway/internal/unroot"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/silence"
	"causeway/lb/l7/state"
	"causeway/policy"
)

// dialer opens the proxy's outgoing connections.
type dialer struct {
	table     *balance.Table
	redirects *balance.Port // of the connections that a policy has redirected
	timeout   time.Duration
	onward    func(ctx context.Context, network string) (net.Conn, error) // Config.DialOnward

	silence *silence.Watch
	conns   *connSet
	queries querySockets
}

// onwardTimeout limits connecting to the server of a redirected connection,
// which may be anywhere on the internet.
const onwardTimeout = 30 * time.Second

// externalTimeout limits connecting to an ExternalName's server, whose RTT is not
// known.
const externalTimeout = 5 * time.Second

var errClusterLeft = errors.New("the strict failover order has selected another cluster while connecting")

// sender is what a backend's node learns about the client of a connection.
type sender struct {
	identity uint32
	// hops is the TTL, or 0 for the default. All pods use the node's address, so their
	// shares of that node's connection tables go by this; see conn_lane_of in the datapath.
	hops int
	// checked is as in state.Client.
	checked bool
}

func senderOf(client state.Client) sender {
	s := sender{identity: client.Identity, checked: client.Checked}
	if client.Endpoint != "" {
		// Neighboring IPs never collide, and none gets less than Linux's default.
		const lowest, lanes = 65, 191
		ip := client.Address.As16()
		s.hops = lowest + int(binary.BigEndian.Uint32(ip[12:])%lanes)
	}
	return s
}

// probeSender returns the sender of a connection that carries no client's request, and so may pass
// a pod's guard. The gateway proxy's mark may select another path, so it has that of its requests.
func (d *dialer) probeSender(e *balance.Endpoint, as uint32) sender {
	return sender{
		identity: as, checked: d.table.Self().Priority != 0 || e.Port().Route().Authenticated,
	}
}

// dial connects to a backend on behalf of a pod, from the node's source
// address, and tags the socket with the pod's identity.
func (d *dialer) dial(
	ctx context.Context, e *balance.Endpoint, pod state.Client,
) (net.Conn, error) {
	return d.withinShare(pod.Address, e, func() (net.Conn, error) { return d.connect(ctx, e, senderOf(pod)) })
}

// dialWatched is dial for a caller that picks another backend if this one is silent.
func (d *dialer) dialWatched(
	ctx context.Context, e *balance.Endpoint, pod state.Client,
) (net.Conn, error) {
	path := balance.Path{Endpoint: e, Identity: pod.Identity}
	return d.silence.Dial(ctx, path, func(ctx context.Context) (net.Conn, error) { return d.dial(ctx, e, pod) })
}

// openProbe is the [silence.Opener]. Its sockets use the reserved files.
func (d *dialer) openProbe(path balance.Path) (int, error) {
	self := d.table.Self()
	to := path.Endpoint.Address().Addr()
	family := unix.AF_INET6
	if to.Is4() {
		family = unix.AF_INET
	}

	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, os.NewSyscallError("socket", err)
	}

	source, found := sourceFor(self.Sources, to)
	err = prepare(fd, source, self, d.probeSender(path.Endpoint, path.Identity))
	if err == nil && found {
		err = os.NewSyscallError("bind", unix.Bind(fd, silence.Sockaddr(netip.AddrPortFrom(source, 0))))
	}

	if err != nil {
		unix.Close(fd)
		return 0, err
	}
	return fd, nil
}

// withinShare calls dial if owner may have another socket. A pooled connection
// keeps counting for the client that has caused it. e may be nil.
func (d *dialer) withinShare(
	owner netip.Addr, e *balance.Endpoint, dial func() (net.Conn, error),
) (net.Conn, error) {
	slot := new(socketSlot)
	if !d.conns.take(slot, owner, share.Admitted) {
		return nil, balance.Excuse(exchange.ErrOverflow)
	}

	conn, err := dial()
	if err != nil {
		d.conns.sockets.Release(slot)
		return nil, err
	}
	d.conns.upstreams.add(conn, e, slot)

	// A failback during the dial has not found the connection in the list.
	if e != nil && e.Forbidden() {
		conn.Close()
		return nil, balance.Excuse(errClusterLeft)
	}
	return conn, nil
}

func (d *dialer) connect(ctx context.Context, e *balance.Endpoint, from sender) (net.Conn, error) {
	if e.Port() == d.redirects {
		return d.dialOnward(ctx, "tcp", e.Address())
	}

	self := d.table.Self()
	timeout := d.timeout
	if e.Port().IsExternal() {
		self = state.Self{}
		timeout = externalTimeout // It connects from the node's own address.
		from.hops = 0
		from.checked = false
	}

	timeout = lb.ConnectTimeout(cmp.Or(e.Port().ConnectTimeout(), timeout), e.RTT())
	return e.ConnectAs(from.identity, func() (net.Conn, error) {
		return dialFrom(ctx, "tcp", e.Address(), self, from, timeout)
	})
}

// dialAsNode connects to a backend for a health check. Those use the reserved
// files, so that a full proxy does not take backends for unhealthy.
func (d *dialer) dialAsNode(ctx context.Context, e *balance.Endpoint) (net.Conn, error) {
	conn, err := d.connect(ctx, e, d.probeSender(e, d.table.Self().HostIdentity))
	if err == nil {
		d.conns.upstreams.addHealthCheck(conn, e)
	}
	return conn, err
}

// dialDNS connects to a pod's DNS server. Queries over UDP have their own limit.
func (d *dialer) dialDNS(
	ctx context.Context, network string, client netip.AddrPort,
) (net.Conn, error) {
	if network == "udp" {
		return d.dialOnward(ctx, network, client)
	}
	return d.withinShare(client.Addr(), nil, func() (net.Conn, error) { return d.dialOnward(ctx, network, client) })
}

// dialOnward connects to the original server of a redirected connection.
func (d *dialer) dialOnward(
	ctx context.Context, network string, client netip.AddrPort,
) (net.Conn, error) {
	if d.onward != nil {
		return d.onward(ctx, network)
	}
	self := state.Self{Sources: d.table.Self().Sources, Priority: policy.OnwardTag}
	if network == "udp" {
		source, _ := sourceFor(self.Sources, client.Addr())
		return d.queries.connect(source, client, func() (net.Conn, error) {
			// It cannot block, and setting a timer may wake another thread.
			return dialFrom(ctx, network, client, self, sender{}, 0)
		})
	}
	return dialFrom(ctx, network, client, self, sender{}, onwardTimeout)
}

func dialFrom(
	ctx context.Context, network string, to netip.AddrPort, self state.Self, from sender, timeout time.Duration,
) (net.Conn, error) {
	d := net.Dialer{Timeout: timeout}
	source, found := sourceFor(self.Sources, to.Addr())
	switch {
	case found && network == "udp":
		d.LocalAddr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(source, 0))
	case found:
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, 0))
	}
	if found || self.Priority != 0 {
		d.Control = func(_, _ string, raw syscall.RawConn) error {
			var err error
			controlErr := raw.Control(func(fd uintptr) { err = prepare(int(fd), source, self, from) })
			if controlErr != nil {
				return controlErr
			}
			return err
		}
	}
	return d.DialContext(ctx, network, to.String())
}

// sourceFor returns the source of the same family as a backend's address.
func sourceFor(sources []netip.Addr, backend netip.Addr) (netip.Addr, bool) {
	for _, s := range sources {
		if s.Is4() == backend.Is4() {
			return s, true
		}
	}
	return netip.Addr{}, false
}

// prepare sets a socket's options before it is bound and connected.
func prepare(fd int, source netip.Addr, self state.Self, from sender) error {
	if source.IsValid() {
		// Defer the port choice until connect, so that the whole port range is
		// available per backend.
		if err := unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1); err != nil {
			return optionError("IP_BIND_ADDRESS_NO_PORT", err)
		}
		// The address is local only through a route.
		level := unix.SOL_IP
		option := unix.IP_FREEBIND
		name := "IP_FREEBIND"
		if !source.Is4() {
			level = unix.SOL_IPV6
			option = unix.IPV6_FREEBIND
			name = "IPV6_FREEBIND"
		}
		if err := unix.SetsockoptInt(fd, level, option, 1); err != nil {
			return optionError(name, err)
		}
	}

	if source.IsValid() && from.hops != 0 {
		level := unix.SOL_IP
		option := unix.IP_TTL
		name := "IP_TTL"
		if !source.Is4() {
			level = unix.SOL_IPV6
			option = unix.IPV6_UNICAST_HOPS
			name = "IPV6_UNICAST_HOPS"
		}
		if err := unix.SetsockoptInt(fd, level, option, from.hops); err != nil {
			return optionError(name, err)
		}
	}
	return tag(fd, self, from)
}

// tag stores the client's identity in a socket option, which the datapath reads.
func tag(fd int, self state.Self, from sender) error {
	priority := self.Priority ^ from.identity
	switch {
	case self.Priority == 0 && !from.checked:
		return nil
	case self.Priority == 0:
		priority = identity.CheckedPriority
	case from.checked:
		priority ^= identity.Checked
	}

	// The option is unsigned, so only the bits matter.
	if err := unroot.SetSocketOption(fd, unix.SO_PRIORITY, int(int32(priority))); err != nil {
		return optionError("SO_PRIORITY (it needs CAP_NET_ADMIN)", err)
	}
	return nil
}

func optionError(name string, err error) error {
	return fmt.Errorf("backend socket: set %s: %w", name, err)
}
