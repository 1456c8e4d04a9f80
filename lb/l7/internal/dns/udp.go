package dns

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"causeway/policy"
)

const (
	// maxQuestion is the size of a header and the longest question, in bytes.
	maxQuestion = 12 + 255 + 4
	// maxIdleWorkers limits the goroutines that wait for a socket's next query.
	maxIdleWorkers = 8
	// drainTime is how long a closing proxy keeps reading queued queries.
	drainTime = 200 * time.Millisecond
)

// Listen starts accepting queries on the node's pod network addresses. It is
// idempotent. The previous proxy may still be bound to the same addresses.
func (p *Proxy) Listen(ctx context.Context, addresses []netip.Addr) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.sockets == nil {
		p.sockets = map[netip.Addr][]*net.UDPConn{}
	}

	for _, a := range addresses {
		for len(p.sockets[a]) < readers() && !p.closed {
			config := net.ListenConfig{Control: shareAndFreeBind}
			conn, err := config.ListenPacket(ctx, "udp", netip.AddrPortFrom(a, policy.DetourPort).String())
			if err != nil {
				return fmt.Errorf("cannot serve DNS for pods with DNS rules: %w; stop the process that uses this port", err)
			}
			socket := conn.(*net.UDPConn)
			p.sockets[a] = append(p.sockets[a], socket)
			p.tasks.Go(func() { p.read(ctx, socket, a) })
		}
	}
	return nil
}

// readers returns the number of sockets per address, over which the kernel
// spreads the queries. Go serializes the reads of a socket, and its writes.
func readers() int { return min(max(runtime.NumCPU()/4, 2), 8) }

// shareAndFreeBind sets SO_REUSEPORT, and IP_FREEBIND because the address is
// local only through a route.
func shareAndFreeBind(_, _ string, raw syscall.RawConn) (err error) {
	failed := raw.Control(func(fd uintptr) {
		err = errors.Join(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1),
			unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1))
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20) // All pods share it.
	})
	return errors.Join(failed, err)
}

// read passes a socket's queries to workers, and starts one if none is idle.
// Reusing them saves growing a new goroutine's stack several times per query.
func (p *Proxy) read(ctx context.Context, socket *net.UDPConn, at netip.Addr) {
	requests := make(chan *request)
	idle := make(chan struct{}, maxIdleWorkers)
	defer close(requests)
	work := func(r *request) {
		for more := true; more; {
			p.serve(ctx, r, at, func(reply []byte) { _, _ = socket.WriteToUDPAddrPort(reply, r.from) })
			p.queries().end(r)
			select {
			case idle <- struct{}{}:
				r, more = <-requests
				<-idle
			default:
				return
			}
		}
	}
	for buffer := make([]byte, dns.MaxMsgSize); ; {
		n, from, err := socket.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}
		r := &request{query: bytes.Clone(buffer[:n]), from: from}
		p.queries().begin(r)
		select {
		case requests <- r:
		default:
			p.tasks.Go(func() { work(r) })
		}
	}
}

var buffers = sync.Pool{New: func() any { return new([dns.MaxMsgSize]byte) }}

// serve forwards one query. If the server does not respond, neither does the proxy.
func (p *Proxy) serve(ctx context.Context, r *request, at netip.Addr, reply func([]byte)) {
	from := r.from
	v := p.Gate.Detour(from, at, policy.UDP).Verdict(from)
	if allowed, refusal := checkQuery(v, r.query); !allowed {
		p.recordDenial(v, from, r.query, refusal)
		if refusal != nil {
			reply(refusal)
		}
		return
	}

	server, err := p.Dial(ctx, "udp", from)
	if err != nil {
		p.Log.Debug("failed to forward a DNS query", "client", from, "error", err)
		p.record(v, from, r.query, false)
		return
	}
	defer server.Close()
	_, err = server.Write(r.query) // A new socket's buffer is empty, so it does not block.
	if len(r.query) > maxQuestion {
		r.query = bytes.Clone(r.query[:maxQuestion]) // Padding must not take memory while it waits.
	}

	server.SetDeadline(time.Now().Add(responseTimeout))
	answered := false
	for evicted := r.setServer(server); err == nil && !evicted && !answered; {
		err = receive(server, func(response []byte) {
			answered = len(response) >= 2 && bytes.HasPrefix(r.query, response[:2])
			if answered {
				p.record(v, from, response, false)
				response = p.admitResponse(v, response)
			}
			reply(response) // The client discards a wrong ID.
		})
	}

	switch evicted := r.setServer(nil); {
	case answered:
	case evicted:
		p.giveUp(v, r, reply)
	default:
		p.record(v, from, r.query, false)
	}
}

// receive passes a socket's next datagram to use. It takes a buffer only once
// that has arrived, because thousands of queries may be waiting.
func receive(conn net.Conn, use func([]byte)) error {
	if socket, ok := conn.(syscall.Conn); ok {
		raw, err := socket.SyscallConn()
		if err == nil {
			err = raw.Read(readable)
		}
		if err != nil {
			return err
		}
	}

	buffer := buffers.Get().(*[dns.MaxMsgSize]byte)
	defer buffers.Put(buffer)
	n, err := conn.Read(buffer[:])
	if err == nil {
		use(buffer[:n])
	}
	return err
}

func readable(fd uintptr) bool {
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return n > 0 || err != nil
}

// Close hands new queries over to the next proxy, and waits for pending ones.
func (p *Proxy) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	for _, socket := range slices.Concat(slices.Collect(maps.Values(p.sockets))...) {
		// Closing the socket would drop its queue. Connected to itself, it
		// receives nothing new.
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) {
				if self, err := unix.Getsockname(int(fd)); err == nil {
					_ = unix.Connect(int(fd), self)
				}
			})
		}
		socket.SetReadDeadline(time.Now().Add(drainTime))
		defer socket.Close()
	}
	p.tasks.Wait()
}
