package relay_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	testport "causeway/internal/dev/testenv/port"
)

// balancer is a load balancer with SNAT that picks a random backend for each
// UDP flow and TCP connection. It has no health checks, and can inject faults.
type balancer struct {
	address  netip.AddrPort
	backends []netip.AddrPort
	udp      *net.UDPConn

	mu       sync.Mutex
	flows    map[netip.AddrPort]*net.UDPConn
	conns    []net.Conn
	closed   bool
	blockUDP bool
	// refuseTCP closes new connections.
	refuseTCP bool
	// udpLoss is the fraction of datagrams to drop, and delay is added in each
	// direction to the flows and connections that start later.
	udpLoss float64
	delay   time.Duration
	// silent has the backends whose traffic is dropped, as if they had lost power.
	silent map[netip.AddrPort]bool
	// captured has the first datagrams to the backends.
	captured []captured
}

type captured struct {
	flow  *net.UDPConn
	bytes []byte
}

func newBalancer(t testing.TB, backends ...netip.AddrPort) *balancer {
	b := &balancer{
		address: netip.MustParseAddrPort(fmt.Sprint("127.0.0.1:", testport.Claim(t))), backends: backends,
		flows: map[netip.AddrPort]*net.UDPConn{}, silent: map[netip.AddrPort]bool{},
	}
	listener, err := net.Listen("tcp", b.address.String())
	must(t, err)
	b.udp, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(b.address))
	must(t, err)
	t.Cleanup(func() {
		listener.Close()
		b.udp.Close()
		b.change(func() {
			b.closed = true
			for _, conn := range b.conns {
				conn.Close()
			}
		})
	})
	go b.serveUDP()
	go b.serveTCP(listener)
	return b
}

func (b *balancer) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// expire forgets the UDP flows, so that they continue from new ports.
func (b *balancer) expire() {
	b.change(func() {
		for _, flow := range b.flows {
			flow.Close()
		}
		clear(b.flows)
	})
}

func (b *balancer) passes(backend net.Addr) (ok bool) {
	b.change(func() {
		lost := backend.Network() == "udp" && (b.blockUDP || rand.Float64() < b.udpLoss)
		ok = !b.silent[netip.MustParseAddrPort(backend.String())] && !lost
	})
	return ok
}

func (b *balancer) dial(network string) (conn net.Conn, err error) {
	if conn, err = net.Dial(network, b.backends[rand.IntN(len(b.backends))].String()); err == nil {
		b.change(func() {
			b.conns = append(b.conns, conn)
			if b.closed {
				conn.Close()
			}
		})
	}
	return conn, err
}

// delayed returns a write function that takes effect after the balancer's delay.
func (b *balancer) delayed(write func([]byte) (int, error)) func([]byte) (int, error) {
	var delay time.Duration
	b.change(func() { delay = b.delay })
	if delay == 0 {
		return write
	}
	previous := make(chan struct{})
	close(previous)
	return func(p []byte) (int, error) {
		p = bytes.Clone(p)
		before := previous
		done := make(chan struct{})
		previous = done
		time.AfterFunc(delay, func() {
			defer close(done)
			<-before
			_, _ = write(p)
		})
		return len(p), nil
	}
}

func (b *balancer) serveUDP() {
	for buf := make([]byte, 1<<16); ; {
		n, from, err := b.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		var flow *net.UDPConn
		b.change(func() { flow = b.flows[from] })
		if flow == nil {
			conn, err := b.dial("udp")
			if err != nil {
				continue
			}
			flow = conn.(*net.UDPConn)
			b.change(func() { b.flows[from] = flow })
			go b.copy(flow, flow.RemoteAddr(), func(p []byte) (int, error) { return b.udp.WriteToUDPAddrPort(p, from) })
		}
		if b.passes(flow.RemoteAddr()) {
			b.change(func() {
				if len(b.captured) < 4096 {
					b.captured = append(b.captured, captured{flow, bytes.Clone(buf[:n])})
				}
			})
			_, _ = b.delayed(flow.Write)(buf[:n])
		}
	}
}

func (b *balancer) serveTCP(listener net.Listener) {
	for {
		front, err := listener.Accept()
		if err != nil {
			return
		}
		var refuse bool
		b.change(func() { refuse = b.refuseTCP })
		if refuse {
			front.Close()
			continue
		}
		back, err := b.dial("tcp")
		if err != nil {
			front.Close()
			continue
		}
		for _, ends := range [][2]net.Conn{{front, back}, {back, front}} {
			go func() {
				defer front.Close()
				defer back.Close()
				b.copy(ends[0], back.RemoteAddr(), ends[1].Write)
			}()
		}
	}
}

func (b *balancer) copy(from net.Conn, backend net.Addr, write func([]byte) (int, error)) {
	write = b.delayed(write)
	for buf := make([]byte, 1<<16); ; {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		if b.passes(backend) {
			_, _ = write(buf[:n])
		}
	}
}
