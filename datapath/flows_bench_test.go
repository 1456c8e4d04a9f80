package datapath_test

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
)

// flowPath is a path between two clusters' pods, on which one thread makes all
// system calls. The kernel forwards a packet during the call that sends it, so
// nothing waits.
type flowPath struct {
	benchPath
	nodes []*node
}

// compareFlows alternates between flows on and off, and returns the time of each.
func compareFlows(b *testing.B, prepare func(flowPath) (turn func() time.Duration)) (on, off time.Duration) {
	var paths [2]flowPath
	var turns [2]func() time.Duration
	for i := range paths {
		m := benchmarkMesh(b, newMesh(b, options{noFlows: i == 1}, 1, 2), false)
		from := m.nodes[0].addPod(300)
		to := m.nodes[1].addPod(300)
		paths[i] = flowPath{benchPath{from.ns, to.ns, to.addr()}, m.nodes}
		turns[i] = prepare(paths[i])
	}
	var took [2]time.Duration
	for !b.Failed() && b.Loop() {
		for _, i := range []int{0, 1, 1, 0} {
			took[i] += turns[i]()
			for _, n := range paths[0].nodes { // A full ring would make events cheaper.
				must(b, n.dp.CollectFlows(0, func([]datapath.FlowEvent, uint64) {}))
			}
		}
	}
	return took[0], took[1]
}

func (s flowPath) socket(b *testing.B, in namespace, kind int) (fd int) {
	in.do(b, func() {
		var err error
		fd, err = unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
		must(b, err)
	})
	b.Cleanup(func() { unix.Close(fd) })
	timeout := unix.NsecToTimeval(int64(packetTimeout))
	must(b, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout))
	return fd
}

func sockaddr4(at netip.AddrPort) *unix.SockaddrInet4 {
	return &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
}

// BenchmarkFlowsPackets reports millions of 64-byte UDP packets per second.
func BenchmarkFlowsPackets(b *testing.B) {
	const bursts, burst = 64, 32
	on, off := compareFlows(b, func(s flowPath) func() time.Duration {
		at := sockaddr4(netip.AddrPortFrom(s.addr, 7001))
		sender := s.socket(b, s.from, unix.SOCK_DGRAM)
		receiver := s.socket(b, s.to, unix.SOCK_DGRAM)
		must(b, unix.Bind(receiver, at))
		must(b, unix.Connect(sender, at))
		payload := make([]byte, 64-28)
		return func() time.Duration {
			began := time.Now()
			for range bursts {
				for _, step := range []struct {
					fd   int
					call func(int, []byte) (int, error)
				}{{sender, unix.Write}, {receiver, unix.Read}} {
					for range burst {
						if _, err := step.call(step.fd, payload); err != nil {
							b.Fatal(err)
						}
					}
				}
			}
			return time.Since(began)
		}
	})
	packets := float64(2 * b.N * bursts * burst)
	b.ReportMetric(packets/float64(on.Microseconds()), "flows")
	b.ReportMetric(packets/float64(off.Microseconds()), "no-flows")
}

// BenchmarkFlowsConnections reports the microseconds that an empty TCP
// connection takes on both nodes together.
func BenchmarkFlowsConnections(b *testing.B) {
	const connections = 200
	on, off := compareFlows(b, func(s flowPath) func() time.Duration {
		at := sockaddr4(netip.AddrPortFrom(s.addr, 7001))
		listener := s.socket(b, s.to, unix.SOCK_STREAM)
		must(b, unix.Bind(listener, at))
		must(b, unix.Listen(listener, 16))
		return func() (took time.Duration) {
			s.from.do(b, func() {
				began := time.Now()
				for i := 0; i < connections && !b.Failed(); i++ {
					if err := connectOnce(listener, at); err != nil {
						b.Error(err)
					}
				}
				took = time.Since(began)
			})
			return took
		}
	})
	b.ReportMetric(float64(on.Microseconds())/float64(2*b.N*connections), "flows")
	b.ReportMetric(float64(off.Microseconds())/float64(2*b.N*connections), "no-flows")
}

// connectOnce closes the server's end first, so that TIME-WAIT uses no client port.
func connectOnce(listener int, at unix.Sockaddr) error {
	client, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer unix.Close(client)
	if err := unix.Connect(client, at); err != nil && err != unix.EINPROGRESS {
		return err
	}
	for {
		server, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
		if err == nil {
			return unix.Close(server)
		}
		if err != unix.EINTR {
			return err
		}
	}
}
