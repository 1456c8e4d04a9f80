package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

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
	return d.resetSockets(rule, tcpSocket.destroy)
}

// socketReset is one pass over the node's sockets.
type socketReset struct {
	d       *Datapath
	rule    ResetRule
	destroy func(tcpSocket) error
	// active also resets the sockets whose backend is responding.
	active bool
	// spare, if set, exempts sockets from the rule.
	spare func(*tcpSocket) bool
	// left holds the sockets that the kernel could not destroy, by cookie.
	left map[uint64]tcpSocket
	done []netip.Addr
}

func (d *Datapath) resetSockets(rule ResetRule, destroy func(tcpSocket) error) ([]netip.Addr, error) {
	return (&socketReset{d: d, rule: rule, destroy: destroy}).run()
}

func (r *socketReset) run() ([]netip.Addr, error) {
	processes, err := processesIn(r.d.cgroup)
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	r.left = map[uint64]tcpSocket{}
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
	var stalled []tcpSocket
	err := listTCPSockets(r.d.tcpPeers.FD(), func(s *tcpSocket) {
		if (r.spare == nil || !r.spare(s)) && r.isStalled(s) {
			stalled = append(stalled, *s)
		}
	})
	for _, s := range stalled {
		switch failed := r.destroy(s); {
		case failed == nil:
			r.done = append(r.done, s.remote.Addr())
		case !errors.Is(failed, unix.ENOENT) && !errors.Is(failed, unix.ESTALE): // These mean that it was just closed.
			r.left[s.cookie] = s
		}
	}
	return err
}

func (r *socketReset) isStalled(s *tcpSocket) bool {
	if s.inode == 0 {
		return false // The socket is orphaned.
	}
	since, due := r.rule(r.serviceOf(s), s.remote)
	if !due {
		return false
	}
	if r.active || tcpreset.Stalled(&s.info, time.Since(since)) {
		return true
	}
	// Behind a policy's proxy, the socket receives from the proxy and not from
	// the backend.
	return tcpreset.Stalled(&s.info, 0) && r.d.policies.View().isDetoured(s.local, s.remote)
}

// serviceOf returns the address that the application has connected to, if it was
// translated.
func (r *socketReset) serviceOf(s *tcpSocket) lb.FrontendKey {
	backend, port := toIP(s.remote.Addr()), toBE16(s.remote.Port())
	if s.peer.Backend == backend && s.peer.BackendPort == port {
		return lb.FrontendKey{Address: s.peer.Service.addr(), Port: toBE16(s.peer.ServicePort), Protocol: lb.TCP}
	}
	// A socket without that storage may still be in the cache.
	key := bpfTranslationKey{
		Cookie: s.cookie, Address: backend, Port: port, Protocol: unix.IPPROTO_TCP, Cluster: addressSpace,
	}
	if t, ok, _ := r.d.translations.get(key); ok {
		return lb.FrontendKey{Address: t.Address.addr(), Port: toBE16(t.Port), Protocol: lb.TCP}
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
			r.done = append(r.done, s.remote.Addr())
		})
		if failed != nil {
			err = failed
		}
	}
	if err == nil || len(r.left) == 0 {
		return nil // The others were closed meanwhile.
	}
	return fmt.Errorf("abort %d sockets on a kernel without CONFIG_INET_DIAG_DESTROY: %w", len(r.left), err)
}
