package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// unplug disconnects the node from the underlay.
func (n *node) unplug(t *testing.T) {
	n.mesh.underlay.do(t, func() {
		port, err := netlink.LinkByName(n.port)
		must(t, err)
		must(t, netlink.LinkSetDown(port))
	})
}

// startProcess runs a process in the namespace, through which the agent finds it.
func (n namespace) startProcess(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	n.do(t, func() { must(t, cmd.Start()) })
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
}

// deadAt selects the connections through a frontend.
func deadAt(at netip.AddrPort, outside bool, since time.Time) datapath.ResetRule {
	return func(service lb.FrontendKey, _ netip.AddrPort) (time.Time, bool) {
		return since, service == lb.FrontendKey{Address: at.Addr(), Port: at.Port(), Protocol: l4.TCP, Outside: outside}
	}
}

// blockedReader connects a blocking socket, reads the greeting, and waits in
// read(2). An IPv6 socket addresses an IPv4 peer as ::ffff:a.b.c.d.
func (n namespace) blockedReader(t *testing.T, family int, to netip.AddrPort) (fd int, result <-chan error) {
	var peer unix.Sockaddr = sockaddr6(to)
	if family == unix.AF_INET {
		peer = &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	}
	buf := make([]byte, 256)
	n.do(t, func() {
		var err error
		fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		must(t, err)
		must(t, unix.Connect(fd, peer))
		_, err = unix.Read(fd, buf)
		must(t, err)
	})
	ended := make(chan error, 1)
	go func() {
		defer close(ended)
		_, err := unix.Read(fd, buf)
		ended <- err
	}()
	t.Cleanup(func() { unix.Shutdown(fd, unix.SHUT_RDWR); <-ended; unix.Close(fd) })
	return fd, ended
}

// jiffies exceeds the resolution of tcp_info's times.
const jiffies = 30 * time.Millisecond

func TestSocketsToDeadBackendsAreReset(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		m := newPodsMesh(t, opts, 1, 2)
		n := m.nodes[0]
		client := n.addPod(300)
		backend := m.nodes[1].addPod(301).serveIdentify()
		n.openShop(lb.AffinityNone, backend)
		other := shopFrontend(l4.TCP, lb.AffinityNone)
		other.Address = n.shop().Addr()
		other.Port = 81
		must(t, n.dp.Frontends().Update(t.Context(), other))
		n.join()
		client.ns.startProcess(t)
		n.ns.startProcess(t)
		families := []int{unix.AF_INET6, unix.AF_INET}
		if n.shop().Addr().Is6() {
			families = families[:1]
		}

		// Each way of resetting gets its own frontend, and must leave the other's alone.
		ways := []struct {
			name    string
			at      netip.AddrPort
			reset   func(datapath.ResetRule) ([]netip.Addr, error)
			fds     []int
			readers []<-chan error
		}{
			{name: "SOCK_DESTROY", at: n.shop(), reset: n.dp.ResetSockets},
			{
				name: "fallback", at: netip.AddrPortFrom(other.Address, other.Port),
				reset: n.dp.ResetSocketsWithoutDestroy,
			},
		}
		before := time.Now().Add(-jiffies)
		for i := range ways {
			w := &ways[i]
			for _, ns := range []namespace{client.ns, n.ns} {
				for _, family := range families {
					fd, reader := ns.blockedReader(t, family, w.at)
					w.fds = append(w.fds, fd)
					w.readers = append(w.readers, reader)
				}
			}
		}
		_, direct := client.ns.blockedReader(t, families[0], netip.AddrPortFrom(backend.addr(), 7080))
		must(t, n.dp.EvictTranslations())
		if got, err := n.dp.ResetSockets(deadAt(n.shop(), false, before)); len(got) > 0 || err != nil {
			t.Fatalf("sockets that have heard from the backend since its alleged death: reset %v, error %v", got, err)
		}

		m.nodes[1].unplug(t)
		for _, w := range ways {
			_, err := unix.Write(w.fds[0], []byte("busy"))
			must(t, err)
			got, err := w.reset(deadAt(w.at, false, time.Now().Add(jiffies)))
			if want := slices.Repeat([]netip.Addr{backend.addr()}, len(w.readers)); err != nil ||
				!slices.Equal(got, want) {
				t.Errorf("%s: reset %v, error %v; want %v", w.name, got, err, want)
			}
			for i, reader := range w.readers {
				select {
				case err := <-reader:
					if err == nil {
						t.Errorf("%s: reader %d got EOF, want an error", w.name, i)
					}
				case <-time.After(packetTimeout):
					t.Errorf("%s: reader %d is still blocked", w.name, i)
				}
			}
		}
		if len(direct) > 0 {
			t.Errorf("a connection that was not selected has ended: %v", <-direct)
		}
	})
}

func TestExternalClientsOfDeadBackendsAreReset(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1, 2)
		n := m.nodes[0]
		machine := newClient(t, m)
		neighbor := m.nodes[1].addPod(300)
		backend := m.nodes[2].addPod(301).serveIdentify()
		externalIP := netip.MustParseAddrPort("192.0.2.10:80")
		if n.row.Address.Is6() {
			externalIP = netip.MustParseAddrPort("[2001:db8::10]:80")
		}
		machine.route(t, externalIP.Addr(), n.row.Address)
		port := func(i uint16) netip.AddrPort { return netip.AddrPortFrom(n.row.Address, nodePort+i) }
		cases := []struct {
			name       string
			client     externalHost
			at         netip.AddrPort
			prepare    func() error
			idle, busy net.Conn
		}{
			{name: "node port", client: machine, at: port(0)},
			{name: "external IP", client: machine, at: externalIP},
			{name: "pod of another node", client: externalHost{ns: neighbor.ns, addr: neighbor.addr()}, at: port(1)},
			{name: "connected before an upgrade", client: machine, at: port(2), prepare: n.dp.ForgetSequenceNumbers},
		}
		reset := func(at netip.AddrPort, since time.Time) (got []netip.Addr) {
			n.ns.do(t, func() {
				var err error
				got, err = n.dp.ResetExternal(t.Context(), deadAt(at, true, since))
				must(t, err)
			})
			return got
		}
		before := time.Now().Add(-2 * time.Second)
		for i := range cases {
			c := &cases[i]
			n.openOutside(c.at, false, backend)
			_, c.idle = c.client.ask(t, "tcp", c.at)
			_, c.busy = c.client.ask(t, "tcp", c.at)
			defer c.idle.Close()
			defer c.busy.Close()
			exchange(t, c.idle, 64<<10)
		}
		if got := reset(port(0), before); len(got) > 0 {
			t.Fatalf("reset %v, although the backend has sent packets since its alleged death", got)
		}

		m.nodes[2].unplug(t)
		for _, c := range cases {
			if c.prepare != nil {
				must(t, c.prepare())
			}
			_, err := c.busy.Write([]byte("busy"))
			must(t, err)
			if got := reset(c.at, time.Now()); !slices.Equal(got, []netip.Addr{backend.addr(), backend.addr()}) {
				t.Errorf("%s: reset %v, want two connections to %s", c.name, got, backend.addr())
			}
			for what, conn := range map[string]net.Conn{"idle": c.idle, "busy": c.busy} {
				must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
				if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
					t.Errorf("%s: the %s client got %v, want a reset", c.name, what, err)
				}
			}
			if got := reset(c.at, time.Now()); len(got) > 0 {
				t.Errorf("%s: reset %v again", c.name, got)
			}
		}
	})
}

// A stateful firewall drops segments outside its window, so the first RST must be right.
func TestExternalResetNeedsNoReplyFromTheClient(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newOutsideMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	machine := newClient(t, m)
	n.openOutside(n.nodePort(), false, m.nodes[1].addPod(301).serveIdentify())
	_, conn := machine.ask(t, "tcp", n.nodePort())
	defer conn.Close()
	exchange(t, conn, 1<<20)
	raw, err := conn.(*net.TCPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { // sends the delayed ACK
		must(t, unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1))
	}))
	m.nodes[1].unplug(t)
	machine.ns.do(t, func() {
		must(t, netlink.RouteAdd(&netlink.Route{Dst: host(n.row.Address), Type: unix.RTN_BLACKHOLE}))
		sysctl(t, "net/ipv4/conf/all/rp_filter", "0")
		sysctl(t, "net/ipv4/conf/eth0/rp_filter", "0")
	})
	n.ns.do(t, func() {
		for _, want := range []int{1, 0} {
			if got, err := n.dp.ResetExternal(t.Context(), deadAt(n.nodePort(), true, time.Now())); len(got) != want ||
				err != nil {
				t.Errorf("reset %v, error %v; want %d connections", got, err, want)
			}
		}
	})
	must(t, conn.SetDeadline(time.Now().Add(packetTimeout)))
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client got %v, want a reset", err)
	}
}
