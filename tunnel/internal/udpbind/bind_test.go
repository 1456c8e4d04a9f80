package udpbind

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// An end is an open Bind, ours or wireguard-go's.
type end struct {
	conn.Bind
	receivers []conn.ReceiveFunc
	port      uint16
	bufs      [][]byte
	sizes     []int
	from      []conn.Endpoint
}

func open(t *testing.T, b conn.Bind) *end {
	t.Helper()
	receivers, port, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	watchdog := time.AfterFunc(30*time.Second, func() { b.Close() })
	t.Cleanup(func() {
		watchdog.Stop()
		b.Close()
	})
	e := &end{
		Bind: b, receivers: receivers, port: port, sizes: make([]int, b.BatchSize()),
		from: make([]conn.Endpoint, b.BatchSize()),
	}
	for range b.BatchSize() {
		e.bufs = append(e.bufs, make([]byte, 1<<16))
	}
	return e
}

func (e *end) endpoint(t *testing.T, ip string, to *end) conn.Endpoint {
	t.Helper()
	endpoint, err := e.ParseEndpoint(netip.AddrPortFrom(netip.MustParseAddr(ip), to.port).String())
	if err != nil {
		t.Fatal(err)
	}
	return endpoint
}

// exchange sends packets of the given sizes, checks that they arrive intact and
// in order, and returns their source.
func exchange(t *testing.T, from, to *end, at conn.Endpoint, sizes ...int) (source conn.Endpoint) {
	t.Helper()
	var want [][]byte
	for i, size := range sizes {
		want = append(want, bytes.Repeat([]byte{byte(i), byte(i >> 8), 7}, size)[:size:size])
	}
	for batch := range slices.Chunk(want, from.BatchSize()) {
		if err := from.Send(batch, at); err != nil {
			t.Fatal(err)
		}
	}
	receive := to.receivers[0]
	if at.DstIP().Is6() {
		receive = to.receivers[1]
	}
	for next := 0; next < len(want); {
		n, err := receive(to.bufs, to.sizes, to.from)
		if err != nil {
			t.Fatalf("after %d of %d packets: %v", next, len(want), err)
		}
		for i, size := range to.sizes[:n] {
			if next == len(want) || !bytes.Equal(to.bufs[i][:size], want[next]) {
				t.Fatalf("packet %d of sizes %v arrived changed, with %d bytes", next, sizes, size)
			}
			next++
			source = to.from[i]
		}
	}
	return source
}

func TestExchangesPackets(t *testing.T) {
	for _, ip := range []string{"127.0.0.1", "::1"} {
		for _, peer := range []func() conn.Bind{func() conn.Bind { return New() }, conn.NewStdNetBind} {
			t.Run(fmt.Sprintf("%s to %T", ip, peer()), func(t *testing.T) {
				if c, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0")); err != nil {
					t.Skipf("the kernel has no such address: %v", err)
				} else {
					c.Close()
				}
				a := open(t, New())
				b := open(t, peer())
				for _, sizes := range [][]int{
					{148},
					{32, 1472, 1472, 96, 96, 96, 1472, 32},
					append(slices.Repeat([]int{1472}, 47), 200), // more than 64 KiB
					slices.Repeat([]int{100}, 300),              // more than one batch
					{9000, 9000, 60000},
				} {
					back := exchange(t, a, b, a.endpoint(t, ip, b), sizes...)
					got := exchange(t, b, a, back, sizes...).DstToString()
					want := a.endpoint(t, ip, b).DstToString()
					if got != want {
						t.Errorf("the response came from %s, want %s", got, want)
					}
				}
			})
		}
	}
}

func TestRespondsFromTheAddressThatWasDialed(t *testing.T) {
	a := open(t, New())
	b := open(t, New())
	for _, ip := range []string{"127.0.0.2", "127.0.0.3", "127.0.0.3"} {
		back := exchange(t, a, b, a.endpoint(t, ip, b), 32)
		if got := exchange(t, b, a, back, 32, 32).DstIP().String(); got != ip {
			t.Errorf("the response came from %s, want %s", got, ip)
		}
		back.ClearSrc()
		if got := exchange(t, b, a, back, 32).DstIP().String(); got != "127.0.0.1" {
			t.Errorf("after ClearSrc, the response came from %s", got)
		}
	}
}

func TestSendsWhenTheSourceAddressIsGone(t *testing.T) {
	a := open(t, New())
	b := open(t, New())
	to := a.endpoint(t, "127.0.0.1", b).(*endpoint)
	to.local = netip.MustParseAddr("192.0.2.77")
	exchange(t, a, b, to, 1000, 1000)
	if to.SrcIP().IsValid() {
		t.Errorf("the endpoint keeps the source %s", to.SrcIP())
	}
}

func TestSendsWhenTheKernelRejectsSegmentation(t *testing.T) {
	bind := New()
	a := open(t, bind)
	b := open(t, New())
	// Without checksums, UDP_SEGMENT fails with EINVAL, as it does above the path MTU.
	if err := control(bind.v4.Load().raw, func(fd int) error {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET,
			unix.SO_NO_CHECK, 1)
	}); err != nil {
		t.Fatal(err)
	}
	exchange(t, a, b, a.endpoint(t, "127.0.0.1", b), 32, 1000, 1000, 1000)
}

func TestReceivingDoesNotAllocate(t *testing.T) {
	a := open(t, New())
	b := open(t, New())
	to := a.endpoint(t, "127.0.0.1", b)
	batch := slices.Repeat([][]byte{make([]byte, 100)}, 4)
	const runs = 20
	for range runs + 1 {
		if err := a.Send(batch, to); err != nil {
			t.Fatal(err)
		}
	}
	allocations := testing.AllocsPerRun(runs, func() {
		if n, err := b.receivers[0](b.bufs[:4], b.sizes, b.from); n == 0 || err != nil {
			t.Errorf("received %d packets: %v", n, err)
		}
	})
	if allocations != 0 {
		t.Errorf("%v allocations per call, want none", allocations)
	}
}

func TestOpenAndClose(t *testing.T) {
	a := open(t, New())
	if _, _, err := a.Open(0); !errors.Is(err, conn.ErrBindAlreadyOpen) {
		t.Errorf("opening twice: %v", err)
	}
	if _, _, err := New().Open(a.port); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("opening a port in use: %v", err)
	}
	go a.Close()
	for _, receive := range a.receivers {
		if _, err := receive(a.bufs, a.sizes, a.from); !errors.Is(err, net.ErrClosed) {
			t.Errorf("receiving after Close: %v", err)
		}
	}
	if _, _, err := a.Open(0); err != nil {
		t.Errorf("reopening: %v", err)
	}
}
