package http1

import (
	"syscall"

	"golang.org/x/sys/unix"

	"causeway/lb/l7/exchange"
)

// A large body goes from socket to socket through a pipe, which passes the kernel's
// pages on without copying them. io.Copy does that too, but keeps a pipe for each
// client that it waits for.

// leastSplice is from how many bytes on two more calls cost less than two copies.
const leastSplice = 24 << 10

// usualHead is what is read first of a backend whose last answer was large, in
// bytes. What is read with the head is copied twice, and the rest is not.
const usualHead = 1 << 10

// pipe is the two ends of one.
type pipe [2]int

// pipes are empty ones. Nobody waits while holding one, so few are needed.
var pipes = make(chan pipe, 64)

func takePipe() (p pipe, ok bool) {
	select {
	case p = <-pipes:
		return p, true
	default:
		var made pipe
		err := unix.Pipe2(made[:], unix.O_CLOEXEC|unix.O_NONBLOCK)
		return made, err == nil
	}
}

func (p pipe) release() {
	select {
	case pipes <- p:
	default:
		p.close()
	}
}

func (p pipe) close() {
	unix.Close(p[0])
	unix.Close(p[1])
}

// splice returns how many bytes it has moved without waiting.
func splice(from, to uintptr, most int) int {
	n, _, _ := syscall.RawSyscall6(unix.SYS_SPLICE, from, 0, to, 0, uintptr(most), unix.SPLICE_F_NONBLOCK)
	return max(int(n), 0)
}

// splices tells whether the rest of the answer's body is worth it.
func (x *transfer) splices(u *upstream) bool {
	return x.left >= leastSplice && u.raw != nil && x.c.fd != noFD && !x.c.timedOut() && !x.c.ended.Load()
}

// spliceBody writes a head, and behind it what has come of the body, up to a size. It
// returns how much that was: why there was nothing, the next read finds out.
func (x *transfer) spliceBody(from uintptr, head []byte, size int) (int, error) {
	c := x.c
	p, ok := takePipe()
	if !ok {
		return 0, c.writeBoth(head, nil)
	}
	n := splice(from, uintptr(p[1]), int(min(int64(size), x.left)))
	x.left -= int64(n)
	x.record.Out += int64(n)
	if n > 0 && len(head) > 0 {
		sent, _ := exchange.SendPart(c.fd, head)
		head = head[max(sent, 0):]
	}
	rest := n
	if n > 0 && len(head) == 0 {
		rest -= splice(uintptr(p[0]), c.fd, n)
	}
	if rest == 0 {
		p.release()
		return n, c.writeBoth(head, nil)
	}
	b := takeBuffer(rest)
	defer b.release()
	if got, _ := unix.Read(p[0], b.b[:rest]); got != rest {
		p.close()
		return n, errEarly
	}
	p.release()
	return n, c.writeBoth(head, b.b[:rest])
}
