package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// Proxy redirects connections to L7 services to the node's proxy. It is safe
// for concurrent use.
type Proxy struct{ d *Datapath }

// Proxy returns the handle that controls redirection to the L7 proxy.
func (d *Datapath) Proxy() *Proxy { return &Proxy{d} }

// Set redirects new connections to L7 frontends to listeners, at most one per
// family. They may be bound to any address, but must not use Multipath TCP,
// which net.Listen enables by default. A family falls back to L4 balancing if
// it has no listener, or once every process has closed it.
func (p *Proxy) Set(listeners []*net.TCPListener) error {
	return listenerMap{p.d.Maps.l7Listeners, "the L7 proxy"}.set(listeners)
}

// listenerMap is a sockmap that holds a proxy's listener for each family.
type listenerMap struct {
	m     *ebpf.Map
	proxy string // names the proxy in errors
}

func (p listenerMap) set(listeners []*net.TCPListener) error {
	var files [bpfL7FamilyL7FAMILIES]*net.TCPListener
	for _, l := range listeners {
		family, err := p.family(l)
		if err != nil {
			return err
		}
		if files[family] != nil {
			return fmt.Errorf("listeners %s and %s of %s are of the same address family",
				files[family].Addr(), l.Addr(), p.proxy)
		}
		files[family] = l
	}

	var errs []error
	for family, l := range files {
		if l == nil {
			errs = append(errs, p.remove(bpfL7Family(family)))
		} else {
			errs = append(errs, p.put(bpfL7Family(family), l))
		}
	}
	return errors.Join(errs...)
}

// Clear reverts to L4 balancing for all new connections.
func (p *Proxy) Clear() error { return p.Set(nil) }

// Fallbacks returns how many connections to L7 frontends were balanced at L4
// for lack of a proxy, since the maps were created.
func (p *Proxy) Fallbacks() (uint64, error) {
	count, err := sumDrops(p.d.Maps.drops, uint32(bpfDropReasonNO_DROP_L7FALLBACK)*2)
	return count.Packets, err
}

// InUse reports which of the L7 frontends have a connection to a proxy, including
// one that a proxy has closed with data left to send. It lists the TCP sockets of the
// calling thread's network namespace.
func (p *Proxy) InUse(frontends []netip.AddrPort) (map[netip.AddrPort]bool, error) {
	used := make(map[netip.AddrPort]bool, len(frontends))
	for _, address := range frontends {
		used[address] = false
	}

	err := listTCPSocketsIn(unfinishedStates, p.d.Maps.tcpPeers.FD(), func(s *tcpSocket) {
		if _, wanted := used[s.local]; wanted {
			used[s.local] = true
		}
	})
	return used, err
}

func (p listenerMap) put(family bpfL7Family, l *net.TCPListener) error {
	err := control(l, func(fd int) error { return p.m.Put(uint32(family), uint64(fd)) })
	if err != nil {
		return fmt.Errorf("redirect connections to %s's listener %s: %w", p.proxy, l.Addr(), err)
	}
	return nil
}

func (p listenerMap) remove(family bpfL7Family) error {
	err := p.m.Delete(uint32(family))
	// A sockmap returns EINVAL for an empty slot.
	if err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("remove %s's listener: %w", p.proxy, err)
	}
	return nil
}

func (p listenerMap) family(l *net.TCPListener) (family bpfL7Family, err error) {
	err = control(l, func(fd int) error {
		protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
		if err == nil && protocol == unix.IPPROTO_MPTCP {
			return errors.New("it uses Multipath TCP, which cannot receive redirected connections: " +
				"open it with net.ListenConfig.SetMultipathTCP(false)")
		}
		domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		if domain == unix.AF_INET6 {
			family = bpfL7FamilyL7IPV6
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("inspect %s's listener %s: %w", p.proxy, l.Addr(), err)
	}
	return family, nil
}

// control calls f with the listener's file descriptor.
func control(l *net.TCPListener, f func(fd int) error) error {
	raw, err := l.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	if err := raw.Control(func(fd uintptr) { inner = f(int(fd)) }); err != nil {
		return err
	}
	return inner
}
