package datapath_test

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// deadBackend selects the connections through the shop to a pod.
func (n *node) deadBackend(p *pod) datapath.ResetRule {
	throughShop := deadAt(n.shop(), false, time.Now().Add(time.Hour))
	return func(service lb.FrontendKey, backend netip.AddrPort) (time.Time, bool) {
		since, due := throughShop(service, backend)
		return since, due && backend.Addr() == p.addr()
	}
}

// sweep runs both kinds of reset, and returns the backends.
func (n *node) sweep(t *testing.T, rule datapath.ResetRule) (backends []netip.Addr) {
	t.Helper()
	n.ns.do(t, func() {
		sockets, socketErr := n.dp.ResetSockets(rule)
		packets, packetErr := n.dp.ResetExternal(t.Context(), rule)
		must(t, errors.Join(socketErr, packetErr))
		backends = append(sockets, packets...)
	})
	return backends
}

func TestResetsFollowAMovedConnection(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newPodsMesh(t, opts, 1, 2)
		n := m.nodes[0]
		// The preferred backend does not listen, so each connection moves.
		client := n.addPod(300)
		first := n.addPod(301)
		second := m.nodes[1].addPod(301).serveIdentify()
		n.openShop(lb.AffinityLocal, first, second)
		n.join()
		client.ns.startProcess(t)

		for name, reset := range map[string]func(*pod) int{
			"dead node": func(p *pod) int {
				backends := n.sweep(t, n.deadBackend(p))
				if slices.ContainsFunc(backends, func(a netip.Addr) bool { return a != p.addr() }) {
					t.Errorf("the resets for %s are counted for %v", p.addr(), backends)
				}
				return len(backends)
			},
			"failback": func(p *pod) int {
				sockets, packets, err := n.dp.ResetActive(t.Context(), func(f lb.FrontendKey, backend netip.AddrPort) bool {
					_, due := n.deadBackend(p)(f, backend)
					return due
				})
				must(t, err)
				return sockets + packets
			},
		} {
			before := n.movesAt(t, n.shop()).Refused
			_, ended := client.ns.blockedReader(t, unix.AF_INET6, n.shop())
			if n.movesAt(t, n.shop()).Refused == before {
				t.Fatalf("%s: the connection has not moved", name)
			}

			if got := reset(first); got != 0 || len(ended) > 0 {
				t.Errorf("%s: %d connections were reset with their first backend", name, got)
			}
			if got := reset(second); got != 1 {
				t.Fatalf("%s: %d connections were reset with their real backend, want 1", name, got)
			}
			// ECONNRESET is the error on a kernel without CONFIG_INET_DIAG_DESTROY.
			if err := <-ended; !errors.Is(err, unix.ECONNABORTED) && !errors.Is(err, unix.ECONNRESET) {
				t.Errorf("%s: the reader got %v, want an abort", name, err)
			}
		}
	})
}

// connecting starts a connection, and returns its socket once it has repeated its SYN.
func (n namespace) connecting(t *testing.T, to netip.AddrPort) (fd int) {
	n.do(t, func() {
		var err error
		fd, err = unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		must(t, err)
		if err := unix.Connect(fd, sockaddr6(to)); !errors.Is(err, unix.EINPROGRESS) {
			t.Errorf("connect: %v", err)
		}
	})
	t.Cleanup(func() { unix.Close(fd) })

	testenv.Eventually(t, "the SYN is repeated", func() bool {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err == nil && info.Retransmits > 0
	})
	return fd
}

func TestConnectingSocketWaitsForItsMove(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newPodsMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	client := n.addPod(300)
	dead := m.nodes[1].addPod(301)
	other := n.addPod(301).serveIdentify()
	n.openShop(lb.AffinityNone, dead)
	n.join()
	client.ns.startProcess(t)
	n.ns.startProcess(t)
	m.nodes[1].unplug(t)
	rule := n.deadBackend(dead)

	client.ns.connecting(t, n.shop())
	if got := n.sweep(t, rule); len(got) != 1 {
		t.Errorf("reset %v without another backend, want one socket", got)
	}

	fd := client.ns.connecting(t, n.shop())
	n.ns.connecting(t, n.shop())
	n.openShop(lb.AffinityNone, other)
	if got := n.sweep(t, rule); len(got) != 1 {
		t.Errorf("reset %v, want only the host's socket, which cannot move", got)
	}
	testenv.Eventually(t, "the pod connects to the other backend", func() bool {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err == nil && info.State == unix.BPF_TCP_ESTABLISHED
	})
}
