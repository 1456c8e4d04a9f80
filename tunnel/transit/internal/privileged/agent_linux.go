package privileged

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/wait"
)

// bindTimeout is how long Bind waits for the agent. One that has just started
// the process connects within milliseconds.
const bindTimeout = 2 * time.Second

// Agent is the process's end: it sends requests to whichever agent is connected.
// It is safe for concurrent use.
type Agent struct {
	binds  chan request
	queued chan struct{}

	mu      sync.Mutex
	pending []request // those without a result, which wait for an agent
}

type request struct {
	socket  syscall.RawConn
	message string
	result  chan error
}

const buffersRequest, bbrRequest = "\x00\x00", "b"

// NewAgent returns an Agent, whose requests wait for Run.
func NewAgent() *Agent { return &Agent{binds: make(chan request), queued: make(chan struct{}, 1)} }

// Bind has a socket bound to one of the ports in the agent's configuration.
func (a *Agent) Bind(socket syscall.RawConn, port uint16) error {
	ctx, cancel := context.WithTimeout(context.Background(), bindTimeout)
	defer cancel()
	r := request{socket, string(binary.BigEndian.AppendUint16(nil, port)), make(chan error, 1)}
	for binds := a.binds; ; binds = nil {
		select {
		case binds <- r:
		case err := <-r.result:
			return os.NewSyscallError("bind", err)
		case <-ctx.Done():
			return fmt.Errorf("only the agent can bind port %d, and it does not respond", port)
		}
	}
}

// EnlargeBuffers has a UDP socket's buffers enlarged as soon as an agent is
// connected. It does not block.
func (a *Agent) EnlargeBuffers(socket syscall.RawConn) {
	a.enqueue(request{socket: socket, message: buffersRequest})
}

// UseBBR does the same for a TCP socket's congestion control.
func (a *Agent) UseBBR(socket syscall.RawConn) {
	a.enqueue(request{socket: socket, message: bbrRequest})
}

func (a *Agent) enqueue(r request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	closed := func(r request) bool { return r.socket.Control(func(uintptr) {}) != nil }
	a.pending = append(slices.DeleteFunc(a.pending, closed), r)
	wait.Notify(a.queued)
}

func (a *Agent) takePending() (requests []request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	requests = a.pending
	a.pending = nil
	return requests
}

// Run sends requests on an agent's connection until that ends or ctx is done,
// and closes it.
func (a *Agent) Run(ctx context.Context, conn *net.UnixConn) {
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { conn.Close() })
	defer cancel()
	s := session{ctx, conn, make(chan unix.Errno)}
	go func() { // Reading all the time detects the agent's exit.
		defer cancel()
		s.readResponses()
	}()
	for ctx.Err() == nil {
		select {
		case r := <-a.binds:
			r.result <- s.call(r)
		case <-a.queued:
			for _, r := range a.takePending() {
				if errors.Is(s.call(r), errDisconnected) {
					cancel()
					a.enqueue(r) // for the next agent
				}
			}
		case <-ctx.Done():
		}
	}
}

var errDisconnected = errors.New("the agent has disconnected")

// session is the connection of one agent.
type session struct {
	ctx       context.Context
	conn      *net.UnixConn
	responses chan unix.Errno
}

func (s session) readResponses() {
	for response := make([]byte, 2); ; {
		if _, err := s.conn.Read(response); err != nil {
			return
		}
		select {
		case s.responses <- unix.Errno(binary.BigEndian.Uint16(response)):
		case <-s.ctx.Done():
			return
		}
	}
}

func (s session) call(r request) error {
	var failed error
	if err := r.socket.Control(func(fd uintptr) {
		_, _, failed = s.conn.WriteMsgUnix([]byte(r.message), unix.UnixRights(int(fd)), nil)
	}); err != nil {
		return err
	}
	if failed != nil {
		return errDisconnected
	}
	select {
	case errno := <-s.responses:
		if errno != 0 {
			return errno
		}
		return nil
	case <-s.ctx.Done():
		return errDisconnected
	}
}
