package dns

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"causeway/policy"
)

const (
	// maxPending limits one pod's pending queries. Further ones are dropped,
	// as by any server.
	maxPending = 256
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
		p.sockets, p.pending = map[netip.Addr]*net.UDPConn{}, map[netip.Addr]int{}
	}
	for _, a := range addresses {
		if p.sockets[a] != nil || p.closed {
			continue
		}
		config := net.ListenConfig{Control: shareAndFreeBind}
		conn, err := config.ListenPacket(ctx, "udp", netip.AddrPortFrom(a, policy.DetourPort).String())
		if err != nil {
			return fmt.Errorf("cannot serve DNS for pods with DNS rules: %w; stop the process that uses this port", err)
		}
		socket := conn.(*net.UDPConn)
		p.sockets[a] = socket
		p.tasks.Go(func() { p.read(ctx, socket, a) })
	}
	return nil
}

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

// request is a query and the pod's address.
type request struct {
	query []byte
	from  netip.AddrPort
}

// read passes a socket's queries to workers, and starts one if none is idle.
// Reusing them saves growing a new goroutine's stack several times per query.
func (p *Proxy) read(ctx context.Context, socket *net.UDPConn, at netip.Addr) {
	requests, idle := make(chan request), make(chan struct{}, maxIdleWorkers)
	defer close(requests)
	work := func(r request) {
		for more := true; more; {
			p.serve(ctx, r.query, r.from, at, func(reply []byte) { _, _ = socket.WriteToUDPAddrPort(reply, r.from) })
			p.count(r.from.Addr(), -1)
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
		if err != nil || !p.count(from.Addr(), 1) {
			continue
		}
		r := request{bytes.Clone(buffer[:n]), from}
		select {
		case requests <- r:
		default:
			p.tasks.Go(func() { work(r) })
		}
	}
}

// count adjusts a pod's pending queries, unless that would exceed maxPending.
func (p *Proxy) count(pod netip.Addr, more int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pending[pod]+more > maxPending {
		return false
	}
	if p.pending[pod] += more; p.pending[pod] == 0 {
		delete(p.pending, pod)
	}
	return true
}

var buffers = sync.Pool{New: func() any { return new([dns.MaxMsgSize]byte) }}

// serve forwards one query. If the server does not respond, neither does the proxy.
func (p *Proxy) serve(ctx context.Context, query []byte, from netip.AddrPort, at netip.Addr, reply func([]byte)) {
	v := p.Gate.Detour(from, at, policy.UDP).Verdict(from)
	if allowed, refusal := checkQuery(v, query); !allowed {
		p.recordDenial(v, from, query, refusal)
		if refusal != nil {
			reply(refusal)
		}
		return
	}
	server, err := p.Dial(ctx, "udp", from)
	if err != nil {
		p.Log.Debug("failed to forward a DNS query", "client", from, "error", err)
		p.record(v, from, query, false)
		return
	}
	defer server.Close()
	_, err = server.Write(query) // A new socket's buffer is empty, so it does not block.
	server.SetDeadline(time.Now().Add(responseTimeout))
	buffer := buffers.Get().(*[dns.MaxMsgSize]byte)
	defer buffers.Put(buffer)
	for err == nil {
		var n int
		if n, err = server.Read(buffer[:]); err == nil {
			if sameID := n >= 2 && bytes.HasPrefix(query, buffer[:2]); sameID {
				p.record(v, from, buffer[:n], false)
				reply(p.admitResponse(v, buffer[:n]))
				return
			}
			reply(buffer[:n]) // The client discards a wrong ID.
		}
	}
	p.record(v, from, query, false)
}

// Close hands new queries over to the next proxy, and waits for pending ones.
func (p *Proxy) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	for _, socket := range p.sockets {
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
