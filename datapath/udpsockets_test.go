package datapath_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// connectedUDP is a UDP socket that its application connects once, and then
// only sends and receives on.
type connectedUDP struct {
	fd      int
	from    string
	service netip.AddrPort
	local   netip.AddrPort
}

// connectUDP connects a socket in the namespace. An IPv6 socket addresses an
// IPv4 service as ::ffff:a.b.c.d.
func (ns namespace) connectUDP(t *testing.T, from string, family int, to netip.AddrPort) connectedUDP {
	t.Helper()
	s := connectedUDP{from: from, service: to}
	var peer unix.Sockaddr = &unix.SockaddrInet4{Port: int(to.Port())}
	if family == unix.AF_INET6 {
		s.service = mapped(to)
		peer = sockaddr6(to)
	} else {
		peer.(*unix.SockaddrInet4).Addr = to.Addr().As4()
	}
	ns.do(t, func() {
		var err error
		s.fd, err = unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		must(t, err)
		must(t, unix.Connect(s.fd, peer))
		timeout := unix.NsecToTimeval(packetTimeout.Nanoseconds())
		must(t, unix.SetsockoptTimeval(s.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout))
	})
	t.Cleanup(func() { unix.Close(s.fd) })
	s.local = s.name(t)
	return s
}

func (s connectedUDP) name(t *testing.T) netip.AddrPort {
	sa, err := unix.Getsockname(s.fd)
	must(t, err)
	return addrPort(sa)
}

// ask returns the responding server.
func (s connectedUDP) ask(t *testing.T) string {
	t.Helper()
	must(t, unix.Send(s.fd, []byte("?"), 0))
	buf := make([]byte, 64)
	n, err := unix.Read(s.fd, buf)
	if err != nil {
		t.Fatalf("the socket of a %s that is connected to %s gets no answer: %v", s.from, s.service, err)
	}
	return string(buf[:n])
}

// reconnect acts as an agent does after a UDP backend change, and returns the
// number of reconnected sockets.
func (n *node) reconnect(t *testing.T) int {
	t.Helper()
	sockets := n.dp.UDPSockets()
	select {
	case <-sockets.Changed():
	case <-time.After(packetTimeout):
		t.Fatal("nobody is told that backends of UDP have changed")
	}
	lost, err := sockets.Lost()
	must(t, err)
	must(t, sockets.Reconnect(lost))
	return len(lost)
}

// Reconnection is transparent: the application sees the same peer and local
// address.
func TestConnectedUDPSocketsGetAnotherBackend(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, local, remote := newShopOf(t, opts)
		n.openShop(lb.AffinityNone, local)
		families := []int{unix.AF_INET, unix.AF_INET6}
		if n.shop().Addr().Is6() {
			families = families[1:]
		}
		var sockets []connectedUDP
		for _, family := range families {
			sockets = append(sockets, client.ns.connectUDP(t, "pod", family, n.shop()),
				n.ns.connectUDP(t, "process of the node", family, n.shop()))
		}
		direct := client.ns.connectUDP(t, "pod", families[len(families)-1], netip.AddrPortFrom(local.addr(), 7080))
		deleteLocal := func() { must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(local, l4.UDP))) }

		for _, step := range []struct {
			what  string
			do    func()
			moved bool
			by    *pod
		}{
			{"there is a second backend", func() { n.openShop(lb.AffinityNone, remote) }, false, local},
			{"the first one is gone", deleteLocal, true, remote},
			{"the second one's node is dead", func() { n.openShop(lb.AffinityNone, local); n.setQuarantine(true, remote) }, true, local},
			{"all nodes are dead", func() { n.setQuarantine(true, local) }, false, local},
			{"the last backend is gone", func() {
				must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(remote, l4.UDP)))
				deleteLocal()
			}, false, nil},
			{"there is one again, and another agent", func() { n.restart(); n.openShop(lb.AffinityNone, remote) }, true, remote},
		} {
			step.do()
			want := 0
			if step.moved {
				want = len(sockets)
			}
			if got := n.reconnect(t); got != want {
				t.Errorf("%s: %d sockets are connected again, want %d", step.what, got, want)
			}
			for _, s := range sockets {
				if step.by == nil {
					continue
				}
				if who := s.ask(t); who != step.by.addr().String() {
					t.Errorf("%s: a %s's socket of %s is answered by %s, want %s",
						step.what, s.from, s.service, who, step.by.addr())
				}
				peer, err := unix.Getpeername(s.fd)
				if err != nil || addrPort(peer) != s.service || s.name(t) != s.local {
					t.Errorf("%s: a %s's socket goes from %s to %s, %v; want %s, %s",
						step.what, s.from, s.name(t), addrPort(peer), err, s.local, s.service)
				}
			}
		}
		if who := direct.ask(t); who != local.addr().String() {
			t.Errorf("a socket that was connected to the pod %s itself is answered by %s", local.addr(), who)
		}
	})
}

// closeAfterHandoff closes the socket here, after another process has received
// it. The descriptor number stays in use for the cleanup.
func (s connectedUDP) closeAfterHandoff(t *testing.T) {
	t.Helper()
	null, err := unix.Open("/dev/null", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	must(t, unix.Dup3(null, s.fd, unix.O_CLOEXEC))
	must(t, unix.Close(null))
}

// The process that holds a socket is not the one that connected it.
func TestInheritedUDPSocketsGetAnotherBackend(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local)
	s := client.ns.connectUDP(t, "pod", unix.AF_INET, n.shop())
	copied, err := unix.Dup(s.fd)
	must(t, err)
	inherited := os.NewFile(uintptr(copied), "socket")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	heir := exec.CommandContext(ctx, "sh", "-c", `read line && printf "?" >&3 && exec dd bs=64 count=1 <&3 2>/dev/null`)
	heir.ExtraFiles = []*os.File{inherited}
	var answer strings.Builder
	heir.Stdout = &answer
	begin, err := heir.StdinPipe()
	must(t, err)
	client.ns.do(t, func() { must(t, heir.Start()) })
	must(t, inherited.Close())
	s.closeAfterHandoff(t)

	n.openShop(lb.AffinityNone, remote)
	must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(local, l4.UDP)))
	n.reconnect(t)
	_, err = begin.Write([]byte("\n"))
	must(t, err)
	if err := heir.Wait(); err != nil || answer.String() != remote.addr().String() {
		t.Errorf("answered by %q, %v; want %s", answer.String(), err, remote.addr())
	}
}

// A socket whose descriptor is in transit between processes cannot be
// reconnected. Its recipient gets an error instead of waiting forever.
func TestUDPSocketThatNobodyHasIsEnded(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local)
	process := exec.CommandContext(t.Context(), "sleep", "infinity") // A pod's namespace always has a process.
	client.ns.do(t, func() { must(t, process.Start()) })
	defer func() { process.Process.Kill(); process.Wait() }()
	s := client.ns.connectUDP(t, "pod", unix.AF_INET, n.shop())
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	must(t, unix.Sendmsg(pair[0], []byte{0}, unix.UnixRights(s.fd), nil, 0))
	s.closeAfterHandoff(t)

	n.openShop(lb.AffinityNone, remote)
	must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(local, l4.UDP)))
	lost, err := n.dp.UDPSockets().Lost()
	must(t, err)
	if err := n.dp.UDPSockets().Reconnect(lost); len(lost) != 1 || err == nil {
		t.Errorf("%d sockets are lost, and connecting them again gives %v; want 1 and an error", len(lost), err)
	}

	control := make([]byte, unix.CmsgSpace(4))
	_, size, _, _, err := unix.Recvmsg(pair[1], make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	must(t, err)
	messages, err := unix.ParseSocketControlMessage(control[:size])
	must(t, err)
	rights, err := unix.ParseUnixRights(&messages[0])
	must(t, err)
	defer unix.Close(rights[0])
	if _, err := unix.Read(rights[0], make([]byte, 1)); !errors.Is(err, unix.ECONNABORTED) {
		t.Errorf("receiving gives %v, want %v", err, unix.ECONNABORTED)
	}
}

// Closed sockets are removed from the map, so many DNS lookups do not grow it.
func TestClosedUDPSocketsAreForgotten(t *testing.T) {
	n, client, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local)
	for range 3 {
		conn, err := client.ns.dial(t, "udp", n.shop())
		must(t, err)
		must(t, conn.(*net.UDPConn).Close())
	}
	n.openShop(lb.AffinityNone, remote)
	must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(local, l4.UDP)))
	lost, err := n.dp.UDPSockets().Lost()
	if err != nil || len(lost) != 0 {
		t.Errorf("%d closed sockets are still known, %v", len(lost), err)
	}
}
