package datapath

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/internal/wait"
)

// UDPSockets tracks the UDP sockets of local pods and processes that are
// connected to a service. An application may connect once and use the socket
// indefinitely, so when its backend is removed, the socket is transparently
// reconnected to another.
//
// Unconnected sockets need no agent; see bpf/lib/udp_send.h. Backends that do not fit into a
// socket's own storage are remembered in a cache of 32,768 entries, which the node's sockets
// share.
type UDPSockets struct {
	b     *balancer
	peers *ebpf.Map
	// cgroup holds the processes that get service translation.
	cgroup string
}

// LostSocket is a connected UDP socket that needs a new backend.
type LostSocket struct {
	// Service is the address that the application connected to, and Backend its
	// translation.
	Service, Backend netip.AddrPort
	// Quarantined means that the backend still exists but is quarantined.
	Quarantined bool
	// Displaced means that the service's split would send new connections to other
	// clusters even if the backend were active.
	Displaced bool
	// NoneInBoundary means that the service has a boundary, and no backend inside it.
	// Reconnect aborts such a socket.
	NoneInBoundary bool

	cookie uint64
	// process is the PID that connected the socket.
	process int
}

// UDPSockets returns the node's UDP socket tracker.
func (d *Datapath) UDPSockets() *UDPSockets {
	return &UDPSockets{d.balancer, d.Maps.udpPeers, d.cgroup}
}

// Changed returns a channel that is signaled when a UDP backend is added or
// removed, which may change the result of Lost.
func (s *UDPSockets) Changed() <-chan struct{} { return s.b.udpChanged }

// Lost returns the sockets whose backend is removed, quarantined or displaced and whose
// service has an alternative or a boundary.
// Check for the others again after Changed fires.
func (s *UDPSockets) Lost() (lost []LostSocket, err error) {
	var cursor ebpf.MapBatchCursor
	cookies := make([]uint64, udpBatch)
	peers := make([]bpfUdpPeer, udpBatch)
	for {
		n, err := s.peers.BatchLookup(&cursor, cookies, peers, nil)
		if err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return nil, fmt.Errorf("listing the UDP sockets that are connected to services: %w",
				err)
		}
		lost = append(lost, s.b.lostSockets(cookies[:n], peers[:n])...)
		if err != nil {
			return lost, nil
		}
	}
}

// udpBatch is the number of sockets read at a time. It must exceed the size of
// any hash bucket.
const udpBatch = 1024

func (b *balancer) lostSockets(cookies []uint64, peers []bpfUdpPeer) (lost []LostSocket) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, p := range peers {
		if l, is := b.lostBackend(p); is {
			l.Service = netip.AddrPortFrom(p.Service.addr(), toBE16(p.ServicePort))
			l.Backend = netip.AddrPortFrom(p.Backend.addr(), toBE16(p.BackendPort))
			l.cookie = cookies[i]
			l.process = int(p.Process)
			lost = append(lost, l)
		}
	}
	return lost
}

// lostBackend reports whether a socket needs another backend, and why.
func (b *balancer) lostBackend(p bpfUdpPeer) (why LostSocket, lost bool) {
	key := bpfFrontendKey{
		Address: p.Service, Port: p.ServicePort, Protocol: unix.IPPROTO_UDP,
		Cluster: redirectSpace,
	}
	redirect := b.frontends[frontendID{bpfFrontendKey: key}]
	svc := b.byID[redirect.Service]

	// With exemptions, the socket may be one that the redirect does not apply to.
	exempts := redirect.Flags&uint8(bpfFrontendFlagFRONTEND_EXEMPTS_BACKENDS) != 0
	if svc == nil || len(svc.backends) == 0 ||
		(exempts && svc.backends[backendKey{address: p.Backend, port: toBE16(p.BackendPort)}] == nil) {
		key.Cluster = addressSpace
		svc = b.byID[b.frontends[frontendID{bpfFrontendKey: key}].Service]
	}

	if svc == nil {
		return why, false
	}

	be := svc.backends[backendKey{address: p.Backend, port: toBE16(p.BackendPort)}]
	if be == nil {
		return LostSocket{NoneInBoundary: len(svc.backends) == 0}, len(svc.backends) > 0 || svc.excluded != ""
	}
	if svc.isActive(be) {
		why.Displaced = !b.splits.of(svc).admits(be.value.Owner)
		return why, why.Displaced
	}
	return LostSocket{Quarantined: true, Displaced: b.splits.of(svc).outranks(be.value.Owner)}, svc.active != [groups]int{}
}

// notifyUDP signals udpChanged without blocking, if protocol is UDP.
func (b *balancer) notifyUDP(protocol uint8) {
	if protocol != unix.IPPROTO_UDP {
		return
	}
	wait.Notify(b.udpChanged)
}

// Reconnect moves each socket to another backend, keeping its local port. If
// that fails it aborts the socket, so that the application gets an error and
// can reconnect. The returned error joins all failures.
func (s *UDPSockets) Reconnect(lost []LostSocket) error {
	left := map[uint64]LostSocket{}
	processes := map[int]bool{}
	for _, l := range lost {
		left[l.cookie] = l
		processes[l.process] = true
	}

	var errs []error
	for process := range processes {
		errs = append(errs, reconnectInProcess(process, nil, left))
	}

	if len(left) == 0 {
		return nil
	}
	return s.search(left, errs)
}

// reconnectInProcess reconnects the sockets in left that a process holds, and
// removes them from left.
func reconnectInProcess(process int, inodes map[uint64]bool, left map[uint64]LostSocket) error {
	var errs []error
	err := visitSockets(process, inodes, func(fd int, cookie uint64) {
		if l, ok := left[cookie]; !ok || l.NoneInBoundary {
			return
		}
		if err := reconnectSocket(fd); err != nil {
			errs = append(errs, err)
			return
		}
		delete(left, cookie)
	})
	return errors.Join(append(errs, err)...)
}

// search handles the sockets that their connecting process no longer holds,
// because they may have been passed to another. It searches only processes that
// get service translation. It destroys the sockets that it cannot reconnect,
// and deletes the entries of closed ones.
func (s *UDPSockets) search(left map[uint64]LostSocket, errs []error) error {
	processes, err := processesIn(s.cgroup)
	if err != nil {
		return fmt.Errorf("listing processes: %w", err)
	}

	found, err := findUDPSockets(processes, left)
	if err != nil {
		return errors.Join(append(errs, err)...)
	}

	inodes := map[uint64]bool{}
	for cookie := range left {
		at, ok := found[cookie]
		if ok {
			inodes[uint64(at.INode)] = true
			continue
		}
		delete(left, cookie)
		if err := s.peers.Delete(cookie); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			errs = append(errs, fmt.Errorf("remove a closed UDP socket's entry: %w", err))
		}
	}

	for _, process := range processes {
		if len(left) == 0 {
			return nil
		}
		errs = append(errs, reconnectInProcess(process, inodes, left))
	}

	for cookie, l := range left {
		errs = append(errs, fmt.Errorf("closed a UDP socket of process %d connected to %s because its backend %s is "+
			"gone and it could not be moved to another",
			l.process, l.Service, l.Backend), found[cookie].destroy())
	}
	return errors.Join(errs...)
}

// reconnectSocket makes the cgroup's BPF program choose a new backend; see
// UDP_RECONNECT_ADDRESS in bpf/lib/udp_peers.h.
func reconnectSocket(fd int) error {
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return fmt.Errorf("get the socket's family: %w", err)
	}

	again := netip.AddrFrom4([4]byte{192, 0, 0, 8})
	var to unix.Sockaddr = &unix.SockaddrInet4{Addr: again.As4()}
	if family == unix.AF_INET6 {
		to = &unix.SockaddrInet6{Addr: again.As16()}
	}

	err = unix.Connect(fd, to)
	if errors.Is(err, unix.ENOTCONN) || errors.Is(err, unix.ECONNREFUSED) {
		return nil // The application connected it elsewhere meanwhile, or the last backend is gone.
	}
	if err != nil {
		return fmt.Errorf("reconnect it: %w", err)
	}

	// Clear any pending error from the previous backend's node.
	_, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	return err
}
