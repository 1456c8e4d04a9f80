package udpbind

import (
	"errors"
	"net/netip"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"causeway/tunnel/internal/nonblock"
)

// Limits of one message that the kernel segments.
const (
	maxSegments = 64 // UDP_MAX_SEGMENTS before Linux 6.9
	// maxMessage leaves room for Ethernet, IPv6 and UDP headers. The kernel
	// segments in software if the whole frame has 64 KiB or more.
	maxMessage = 1<<16 - 1 - 14 - 40 - 8
)

// Send sends packets to an endpoint of this Bind, in order.
func (b *Bind) Send(bufs [][]byte, to conn.Endpoint) error {
	e, ok := to.(*endpoint)
	if !ok {
		return conn.ErrWrongEndpointType
	}
	s := b.v4.Load()
	if e.remote.Addr().Is6() {
		s = b.v6.Load()
	}
	if s == nil {
		return unix.EAFNOSUPPORT
	}
	w := senders.Get().(*sender)
	defer senders.Put(w)
	gso := s.gso.Load()
	source := e.SrcIP()
	for len(bufs) > 0 {
		sent, err := w.send(s, bufs[:min(len(bufs), conn.IdealBatchSize)], e, source, gso)
		bufs = bufs[sent:]
		switch {
		case err == nil:
		case gso && errors.Is(err, unix.EIO):
			// The route cannot segment: IPsec, or no checksum offload.
			gso = false
			s.gso.Store(false)
		case gso && (errors.Is(err, unix.EMSGSIZE) || errors.Is(err, unix.EINVAL)):
			// The path MTU is too small. Single packets are fragmented.
			gso = false
		case source.IsValid() && (errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EINVAL)):
			// The node no longer has the address that the peer sent to.
			source = netip.Addr{}
			e.ClearSrc()
		default:
			return err
		}
	}
	return nil
}

// A sender holds the arguments of one sendmmsg call.
type sender struct {
	callback func(fd uintptr) bool // w.sendmmsg, bound once because that allocates
	to       sockaddr
	headers  [conn.IdealBatchSize]mmsghdr
	vectors  [conn.IdealBatchSize]unix.Iovec
	controls [conn.IdealBatchSize]controlBuffer
	count    int // messages to send
	sent     int
	errno    unix.Errno
}

var senders = sync.Pool{New: func() any {
	w := &sender{}
	w.callback = w.sendmmsg
	return w
}}

// send makes one system call, and returns the number of packets that it sent.
func (w *sender) send(s *socket, bufs [][]byte, to *endpoint, source netip.Addr, gso bool) (packets int, _ error) {
	for i, b := range bufs {
		w.vectors[i].Base = unsafe.SliceData(b)
		w.vectors[i].SetLen(len(b))
	}
	defer clear(w.vectors[:len(bufs)])
	nameLength := w.to.set(to)
	w.count = 0
	for first := 0; first < len(bufs); w.count++ {
		n := 1
		segment := 0
		if gso {
			n = segmentable(bufs[first:])
		}
		if n > 1 {
			segment = len(bufs[first])
		}
		h := &w.headers[w.count]
		c := &w.controls[w.count]
		h.Msghdr = unix.Msghdr{Name: &w.to[0], Namelen: nameLength, Iov: &w.vectors[first], Control: &c.bytes()[0]}
		h.SetIovlen(n)
		h.SetControllen(c.encode(source, segment))
		first += n
	}
	if err := s.raw.Write(w.callback); err != nil {
		return 0, err
	}
	if w.errno != 0 {
		return 0, os.NewSyscallError("sendmmsg", w.errno)
	}
	for i := range w.sent {
		packets += int(w.headers[i].Iovlen)
	}
	return packets, nil
}

func (w *sender) sendmmsg(fd uintptr) bool {
	w.sent, w.errno = nonblock.Call(unix.SYS_SENDMMSG, fd, unsafe.Pointer(&w.headers), w.count)
	return w.errno != unix.EAGAIN
}

// segmentable returns how many of the leading packets fit in one message: all
// have the same size, except that the last may be shorter.
func segmentable(bufs [][]byte) int {
	size := len(bufs[0])
	n := 1
	total := size
	for n < min(len(bufs), maxSegments) && len(bufs[n-1]) == size {
		next := len(bufs[n])
		if next == 0 || next > size || total+next > maxMessage {
			break
		}
		n++
		total += next
	}
	return n
}
