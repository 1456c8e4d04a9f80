package datapath_test

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

// BenchmarkServiceConnect opens and resets a connection to a healthy Service. One thread is both
// client and server, so that the result is the kernel's CPU time, without scheduling.
// The target is 0.97 of the rate without recording the SYN and checking the backend's identity.
func BenchmarkServiceConnect(b *testing.B) {
	for _, place := range []string{"same node", "peer"} {
		b.Run(place, func(b *testing.B) {
			m := newMesh(b, options{}, 1, 2)
			n := m.nodes[0]
			host := m.nodes[1]
			if place == "same node" {
				host = n
			}
			client := n.addPod(300)

			var backends []netip.Addr
			var listeners []unix.PollFd
			for range 2 {
				p := host.addPod(301)
				backends = append(backends, p.addr())
				listeners = append(listeners, unix.PollFd{Fd: int32(p.listenRaw(b, 128)), Events: unix.POLLIN})
			}
			at := n.openService(80, nil, backends...)
			n.join()

			client.ns.do(b, func() {
				for b.Loop() && !b.Failed() {
					connectAndAccept(b, at, listeners)
				}
			})
		})
	}
}

func connectAndAccept(b *testing.B, to netip.AddrPort, listeners []unix.PollFd) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	must(b, err)
	defer unix.Close(fd)
	must(b, unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))

	address := &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Connect(fd, address)
	}
	must(b, err)

	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Poll(listeners, int(packetTimeout.Milliseconds()))
	}
	for _, l := range listeners {
		if l.Revents != 0 {
			server, _, err := unix.Accept(int(l.Fd))
			must(b, err)
			unix.Close(server)
		}
	}
}
