package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/internal/tcpreset"
	"causeway/lb"
)

// ResetRule reports whether a TCP connection's backend has been dead for long
// enough. If so, the connection is reset unless the backend has sent something
// after the returned time. service is the zero value for a connection that was
// made directly to the backend.
type ResetRule = func(service lb.FrontendKey, backend netip.AddrPort) (since time.Time, due bool)

// ResetSockets aborts the TCP sockets of local pods and processes that the rule
// selects, and returns their backends. Blocked calls on them return an error.
// It lists every socket of the node, so call it only while a node is dead.
func (d *Datapath) ResetSockets(rule ResetRule) ([]netip.Addr, error) {
	return d.resetSockets(d.stalledBy(rule), tcpSocket.destroy)
}

// clientSocket is a TCP socket with the two addresses that it stands for.
type clientSocket struct {
	tcpSocket
	// service is the address that the application has connected to, if it was translated.
	service lb.FrontendKey
	// source and backend are the ends of the connection on the network. They differ
	// from the socket's own if its SYN was moved to another backend.
	source, backend netip.AddrPort
}

func (s *clientSocket) isMoved() bool { return s.backend != s.remote || s.source != s.local }

// socketReset is one pass over the node's sockets.
type socketReset struct {
	d       *Datapath
	selects func(*clientSocket) bool
	destroy func(tcpSocket) error
	// left holds the sockets that the kernel could not destroy, by cookie.
	left map[uint64]clientSocket
	done []netip.Addr
}

// resetSockets aborts the selected sockets, and returns their backends.
func (d *Datapath) resetSockets(
	selects func(*clientSocket) bool, destroy func(tcpSocket) error,
) ([]netip.Addr, error) {
	return (&socketReset{d: d, selects: selects, destroy: destroy}).run()
}

func (r *socketReset) run() ([]netip.Addr, error) {
	processes, err := processesIn(r.d.cgroup)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}

	r.left = map[uint64]clientSocket{}
	var first error // Every namespace would report the same error.
	seen := map[uint64]bool{}
	for _, process := range processes {
		var st syscall.Stat_t
		if syscall.Stat(netnsOf(process), &st) != nil || seen[st.Ino] {
			continue
		}
		// If the process has just exited, another one may lead to its namespace.
		err := inNamespaceOf(process, func() error {
			seen[st.Ino] = true
			return r.namespace()
		})
		if first == nil {
			first = err
		}
	}

	err = r.abortLeft(processes)
	return r.done, errors.Join(first, err)
}

// namespace resets the sockets of the calling thread's network namespace.
func (r *socketReset) namespace() error {
	var selected []clientSocket
	err := listTCPSockets(r.d.tcpPeers.FD(), func(s *tcpSocket) {
		if s.inode == 0 {
			return // The socket is orphaned.
		}
		if client := r.d.resolveSocket(s); r.selects(&client) {
			selected = append(selected, client)
		}
	})

	for _, s := range selected {
		switch failed := r.destroy(s.tcpSocket); {
		case failed == nil:
			r.done = append(r.done, s.backend.Addr())
		case !errors.Is(failed, unix.ENOENT) && !errors.Is(failed, unix.ESTALE): // These mean that it was just closed.
			r.left[s.cookie] = s
		}
	}
	return err
}

// stalledBy selects the sockets that wait for a backend that the rule calls dead.
func (d *Datapath) stalledBy(rule ResetRule) func(*clientSocket) bool {
	return func(s *clientSocket) bool {
		since, due := rule(s.service, s.backend)
		if !due || d.willMove(s) {
			return false
		}
		if tcpreset.Stalled(&s.info, time.Since(since)) {
			return true
		}

		// Behind a policy's proxy, the socket receives from the proxy and not from
		// the backend.
		return tcpreset.Stalled(&s.info, 0) && d.policies.View().isDetoured(s.source, s.backend)
	}
}

// attemptSettled is ATTEMPT_SETTLED of bpf/lib/attempts.h.
const attemptSettled = 2

// willMove reports whether a socket is still connecting, and its next SYN can go to
// another backend. A host process's cannot, and has no attempt.
func (d *Datapath) willMove(s *clientSocket) bool {
	if s.info.State != unix.BPF_TCP_SYN_SENT {
		return false
	}
	if attempt, ok, _ := d.attempts.get(s.requests()); !ok || attempt.State == attemptSettled {
		return false
	}

	// See replies_are_seen in bpf/lib/cilium.h.
	ip := s.backend.Addr()
	address, _, _ := d.Maps.addresses.get(toPrefixKey(netip.PrefixFrom(ip, ip.BitLen())))
	if d.besideCilium && address.Owner == uint8(d.addresses.owner) {
		return false
	}
	return d.balancer.hasOtherBackend(s.service, s.backend)
}

// requests returns the key of the socket's packets in the NAT table.
func (s *tcpSocket) requests() bpfNatTuple {
	return bpfNatTuple{
		Src: toIP(s.local.Addr()), Sport: toBE16(s.local.Port()), Dst: toIP(s.remote.Addr()),
		Dport:    toBE16(s.remote.Port()),
		Protocol: unix.IPPROTO_TCP, Cluster: uint8(bpfNatSpaceNAT_POD_REQUESTS),
	}
}

// resolveSocket finds a socket's Service and its backend. A socket cannot change its
// peer, so only the NAT table knows where a moved connection goes.
func (d *Datapath) resolveSocket(s *tcpSocket) clientSocket {
	client := clientSocket{
		tcpSocket: *s, service: d.serviceOf(s), source: s.local, backend: s.remote,
	}
	if !client.service.Address.IsValid() {
		return client
	}

	if entry, ok, _ := d.nat.get(s.requests()); ok {
		client.source, client.backend = entry.To.source(), entry.To.destination()
	}
	return client
}

// serviceOf returns the address that the application has connected to, if it was
// translated.
func (d *Datapath) serviceOf(s *tcpSocket) lb.FrontendKey {
	backend := toIP(s.remote.Addr())
	port := toBE16(s.remote.Port())
	if s.peer.Backend == backend && s.peer.BackendPort == port {
		return lb.FrontendKey{
			Address: s.peer.Service.addr(), Port: toBE16(s.peer.ServicePort), Protocol: l4.TCP,
		}
	}

	// A socket without that storage may still be in the cache.
	key := bpfTranslationKey{
		Cookie: s.cookie, Address: backend, Port: port, Protocol: unix.IPPROTO_TCP,
		Cluster: addressSpace,
	}
	if t, ok, _ := d.translations.get(key); ok {
		return lb.FrontendKey{Address: t.Address.addr(), Port: toBE16(t.Port), Protocol: l4.TCP}
	}
	return lb.FrontendKey{}
}

// abortLeft is the fallback for kernels without CONFIG_INET_DIAG_DESTROY. It
// aborts each socket through a copy of its owner's descriptor.
func (r *socketReset) abortLeft(processes []int) (err error) {
	inodes := map[uint64]bool{}
	for _, s := range r.left {
		inodes[s.inode] = true
	}

	for _, process := range processes {
		if len(r.left) == 0 {
			return nil
		}

		failed := visitSockets(process, inodes, func(fd int, cookie uint64) {
			s, ok := r.left[cookie]
			if !ok {
				return
			}
			if failed := tcpreset.Abort(fd); failed != nil {
				err = failed
				return
			}
			delete(r.left, cookie)
			r.done = append(r.done, s.backend.Addr())
		})
		if failed != nil {
			err = failed
		}
	}

	if err == nil || len(r.left) == 0 {
		return nil // The others were closed meanwhile.
	}
	return fmt.Errorf("abort %d sockets on a kernel without CONFIG_INET_DIAG_DESTROY: %w",
		len(r.left), err)
}
