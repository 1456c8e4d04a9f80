//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Operations of a worker.
const (
	opListen = "listen" // replace the listener with one on Address
	opServe  = "serve"  // serve one sample on the listener
	opSend   = "send"   // be the client of one sample
	opPeer   = "peer"   // accept a probe's connection, and report its source port
	opProbe  = "probe"  // try to connect for Length
	opAwait  = "await"  // send HTTP requests until Backend responds, for at most Length
	opLoad   = "load"   // send HTTP requests at a fixed rate for Length
)

type request struct {
	Op       string
	Address  netip.AddrPort
	Workload workload
	Length   time.Duration
	CPU      int
	Backend  string
}

type response struct {
	Sample sample
	MSS    int        // of a probe's connection, or 0 if it failed
	Port   int        // for opPeer
	Load   loadResult // for opLoad
}

// The byte of a round trip tells the server whether another connection follows.
const (
	last byte = iota
	more
)

// A generator is a worker's state. It uses blocking system calls on one pinned
// thread, so that samples contain almost no time in Go's scheduler and poller.
// The calls have no timeouts, which cost a timer each: the parent kills a worker
// that hangs.
type generator struct {
	listener int
	buffer   []byte
}

// work handles requests until its input ends. It names its thread, so that
// "perf report --comms NAME" selects one side.
func work(name string, in io.Reader, out io.Writer) error {
	runtime.LockOSThread()
	if err := os.WriteFile("/proc/thread-self/comm", []byte(name), 0); err != nil {
		return err
	}
	// Without privileges, other processes only add noise.
	_ = unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), -20)
	g := generator{listener: -1, buffer: make([]byte, 128<<10)} // iperf3's size
	// Untouched pages would all map to the zero page, which is always cached.
	for i := range g.buffer {
		g.buffer[i] = byte(i)
	}
	for requests := json.NewDecoder(in); ; {
		var req request
		if err := requests.Decode(&req); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		resp, err := g.handle(req)
		if err != nil {
			return fmt.Errorf("%s %s %v: %w", req.Op, req.Workload, req.Address, err)
		}
		if err := json.NewEncoder(out).Encode(resp); err != nil {
			return err
		}
	}
}

func (g *generator) handle(req request) (resp response, err error) {
	switch req.Op {
	case opListen:
		return resp, g.listen(req.Address)
	case opPeer:
		fd, from, err := unix.Accept(g.listener)
		if err != nil {
			return resp, os.NewSyscallError("accept", err)
		}
		return response{Port: from.(*unix.SockaddrInet4).Port}, unix.Close(fd)
	case opAwait:
		return resp, awaitBackend(req)
	case opLoad:
		return response{Load: runLoad(req)}, nil
	case opProbe:
		resp.MSS, err = probe(req)
		return resp, err
	}
	var cpus unix.CPUSet
	cpus.Set(req.CPU)
	if err := unix.SchedSetaffinity(0, &cpus); err != nil {
		return resp, os.NewSyscallError("sched_setaffinity", err)
	}
	began := time.Now()
	cpu := threadTime()
	switch {
	case req.Op == opServe:
		err = g.serve(req.Workload)
	case req.Workload == connections:
		resp.Sample.Units, err = g.sendConnections(req.Address, began.Add(req.Length))
	default:
		resp.Sample.Units, err = g.sendOnOne(req.Workload, req.Address, began.Add(req.Length))
	}
	resp.Sample.Elapsed, resp.Sample.CPU = time.Since(began), threadTime()-cpu
	return resp, err
}

// threadTime includes the softirqs that forward the thread's packets, unless the
// kernel has CONFIG_IRQ_TIME_ACCOUNTING.
func threadTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts) // This clock always exists.
	return time.Duration(ts.Nano())
}

func sockaddr(a netip.AddrPort) unix.Sockaddr {
	return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
}

func (g *generator) listen(a netip.AddrPort) (err error) {
	if g.listener >= 0 {
		unix.Close(g.listener)
	}
	if g.listener, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0); err != nil {
		return err
	}
	return errors.Join(unix.SetsockoptInt(g.listener, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		unix.Bind(g.listener, sockaddr(a)), unix.Listen(g.listener, 128))
}

func probe(req request) (mss int, err error) {
	conn, err := net.DialTimeout("tcp4", req.Address.String(), req.Length)
	if err != nil {
		return 0, nil // That is the probe's result.
	}
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return 0, err
	}
	controlErr := raw.Control(func(fd uintptr) { mss, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	return mss, errors.Join(controlErr, err)
}

func (g *generator) serve(w workload) error {
	for {
		fd, _, errno := unix.RawSyscall6(unix.SYS_ACCEPT4, uintptr(g.listener), 0, 0, 0, 0, 0)
		if errno != 0 {
			return os.NewSyscallError("accept", errno)
		}
		err := g.receive(int(fd), w != stream)
		unix.Close(int(fd))
		if err != nil || w != connections || g.buffer[0] == last {
			return err
		}
	}
}

// receive reads until the peer closes.
func (g *generator) receive(fd int, echo bool) error {
	for {
		n, err := transfer(unix.SYS_RECVFROM, fd, g.buffer)
		if n > 0 && echo {
			_, err = transfer(unix.SYS_SENDTO, fd, g.buffer[:n])
		}
		if n == 0 || err != nil {
			return err
		}
	}
}

func (g *generator) sendOnOne(w workload, to netip.AddrPort, end time.Time) (units int64, err error) {
	err = g.connected(sockaddr(to), func(fd int) (err error) {
		for err == nil && (units == 0 || time.Until(end) > 0) {
			n := 1
			if w == stream {
				n, err = transfer(unix.SYS_SENDTO, fd, g.buffer)
			} else {
				err = g.roundTrip(fd, more)
			}
			units += int64(n)
		}
		return err
	})
	return units, err
}

func (g *generator) sendConnections(to netip.AddrPort, end time.Time) (units int64, err error) {
	address := sockaddr(to)
	for next := more; next == more && err == nil; units++ {
		if time.Until(end) <= 0 {
			next = last
		}
		err = g.connected(address, func(fd int) error { return g.roundTrip(fd, next) })
	}
	return units, err
}

// connected calls use with a new connection. It then waits for the server's FIN,
// which shows that all data has arrived.
func (g *generator) connected(to unix.Sockaddr, use func(fd int) error) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, to); err != nil {
		return os.NewSyscallError("connect", err)
	}
	if err := use(fd); err != nil {
		return err
	}
	if err := unix.Shutdown(fd, unix.SHUT_WR); err != nil {
		return os.NewSyscallError("shutdown", err)
	}
	return g.receive(fd, false)
}

func (g *generator) roundTrip(fd int, b byte) error {
	g.buffer[0] = b
	if _, err := transfer(unix.SYS_SENDTO, fd, g.buffer[:1]); err != nil {
		return err
	}
	n, err := transfer(unix.SYS_RECVFROM, fd, g.buffer[:1])
	if n == 0 && err == nil {
		return io.ErrUnexpectedEOF
	}
	return err
}

// transfer sends or receives without notifying Go's scheduler, which would hand
// the blocked thread's work to another thread.
func transfer(call uintptr, fd int, b []byte) (int, error) {
	n, _, errno := unix.RawSyscall6(call, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), 0, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
