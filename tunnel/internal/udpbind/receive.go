package udpbind

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"causeway/tunnel/internal/nonblock"
)

const (
	// receiveBatch is the number of messages per system call. Each is a packet,
	// or many that the kernel coalesced.
	receiveBatch = 16
	// receiveSize holds the largest message. The extra cache lines keep the
	// buffers from competing for the same cache sets.
	receiveSize = 1<<16 + 256
)

// A receiver reads one socket. WireGuard calls it from one goroutine.
type receiver struct {
	socket   *socket
	reader   nonblock.Reader
	callback func(fd uintptr) bool // r.recvmmsg, bound once because that allocates
	errno    unix.Errno

	headers  [receiveBatch]mmsghdr
	vectors  [receiveBatch]unix.Iovec
	from     [receiveBatch]sockaddr
	controls [receiveBatch]controlBuffer
	data     *[receiveBatch][receiveSize]byte
	count    int // messages received
	next     int // the first one that has not been opened

	// The open message.
	rest    []byte
	segment int
	source  *endpoint

	endpoints endpointCache
}

func newReceiver(s *socket) *receiver {
	r := &receiver{socket: s, data: new([receiveBatch][receiveSize]byte)}
	r.callback = r.recvmmsg
	for i := range r.headers {
		r.vectors[i].Base = &r.data[i][0]
		r.vectors[i].SetLen(receiveSize)
		r.headers[i].Msghdr = unix.Msghdr{
			Name: &r.from[i][0], Iov: &r.vectors[i], Iovlen: 1, Control: &r.controls[i].bytes()[0],
		}
	}
	return r
}

// receive implements conn.ReceiveFunc. Packets that do not fit in bufs are
// returned by the next call.
func (r *receiver) receive(bufs [][]byte, sizes []int, endpoints []conn.Endpoint) (n int, _ error) {
	r.reader.Yield()
	if len(r.rest) == 0 && r.next == r.count {
		r.next = 0
		r.count = 0
		if err := r.socket.raw.Read(r.callback); err != nil {
			return 0, err
		}
		if r.errno != 0 {
			return 0, os.NewSyscallError("recvmmsg", r.errno)
		}
	}
	for n < len(bufs) {
		if len(r.rest) == 0 {
			if r.next == r.count {
				break
			}
			r.openNext()
			continue
		}
		size := min(r.segment, len(r.rest))
		sizes[n] = copy(bufs[n], r.rest[:size])
		endpoints[n] = r.source
		r.rest = r.rest[size:]
		n++
	}
	r.reader.Delivered(n)
	return n, nil
}

func (r *receiver) recvmmsg(fd uintptr) bool {
	for i := range r.headers {
		r.headers[i].Namelen = uint32(len(r.from[i]))
		r.headers[i].SetControllen(len(r.controls[i].bytes()))
	}
	r.count, r.errno = r.reader.Call(unix.SYS_RECVMMSG, fd, unsafe.Pointer(&r.headers), receiveBatch)
	return r.errno != unix.EAGAIN
}

func (r *receiver) openNext() {
	i := r.next
	r.next++
	local, segment := r.controls[i].decode(int(r.headers[i].Controllen))
	r.rest = r.data[i][:r.headers[i].length]
	r.segment = segment
	if segment <= 0 {
		r.segment = len(r.rest)
	}
	r.source = r.endpoints.get(&r.from[i], local)
}
