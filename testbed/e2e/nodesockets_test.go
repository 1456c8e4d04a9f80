package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// socketServerVariable makes the test binary run serveSockets.
const socketServerVariable = "CAUSEWAY_SOCKET_SERVER"

// nodeSockets gives the test sockets that belong to a node's cgroup. Only those
// reach Services: the cgroup's hooks translate them, and a socket keeps the
// cgroup of the process that created it.
type nodeSockets struct {
	mu     sync.Mutex // one request at a time
	server int
}

func (m *mesh) nodeSockets(cluster, node string) *nodeSockets {
	m.Helper()
	return startSocketServer(m.T, func(argv []string, stdin *os.File) error {
		at := testbed.Target{Cluster: cluster, Node: node}
		code, err := m.bed.Exec(m.Context(), at, argv, testbed.Stdio{In: stdin, Err: os.Stderr})
		return errors.Join(fmt.Errorf("%s: exit code %d", at, code), err)
	})
}

// startSocketServer takes a function that runs a command in a node's cgroup until
// the test ends.
func startSocketServer(t *testing.T, run func(argv []string, stdin *os.File) error) *nodeSockets {
	t.Helper()
	self, errSelf := os.Executable()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err = errors.Join(err, errSelf); err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() {
		theirs := os.NewFile(uintptr(pair[1]), "socket server")
		defer theirs.Close()
		err := run([]string{"env", socketServerVariable + "=1", self}, theirs)
		if t.Context().Err() == nil {
			t.Errorf("a node's socket server has exited: %v", err)
		}
	})
	t.Cleanup(func() { running.Wait(); unix.Close(pair[0]) })
	return &nodeSockets{server: pair[0]}
}

// dial connects from a network namespace of the node, or from its own if netns is empty.
func (s *nodeSockets) dial(ctx context.Context, netns, network string, to netip.AddrPort) (net.Conn, error) {
	dialer := net.Dialer{Control: func(network, _ string, raw syscall.RawConn) error {
		socket, err := s.open(netns, network)
		if err != nil {
			return err
		}
		defer unix.Close(socket)
		// The runtime does not poll its own socket yet, so it can be replaced.
		errControl := raw.Control(func(fd uintptr) { err = unix.Dup3(socket, int(fd), unix.O_CLOEXEC) })
		return errors.Join(err, errControl)
	}}
	return dialer.DialContext(ctx, network, to.String())
}

func (s *nodeSockets) open(netns, network string) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := unix.Write(s.server, []byte(network+" "+netns)); err != nil {
		return 0, fmt.Errorf("ask the socket server: %w", err)
	}
	control := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(s.server, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	messages, _ := unix.ParseSocketControlMessage(control[:max(n, 0)])
	if err != nil || len(messages) == 0 {
		return 0, errors.Join(errors.New("the socket server sent no socket"), err)
	}
	sockets, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return 0, err
	}
	return sockets[0], nil
}

// serveSockets responds to each "NETWORK NETNS" on standard input with a socket,
// and returns the exit code.
func serveSockets() int {
	for request := make([]byte, 512); ; {
		n, err := unix.Read(unix.Stdin, request)
		if n == 0 {
			return 0
		}
		if err == nil {
			network, netns, _ := strings.Cut(string(request[:n]), " ")
			if netns == "" {
				err = sendSocket(network)
			} else {
				err = host.InNS(netns, func() error { return sendSocket(network) })
			}
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "socket server:", err)
			return 1
		}
	}
}

// sendSocket takes tcp4, tcp6, udp4 or udp6.
func sendSocket(network string) error {
	family := unix.AF_INET
	kind := unix.SOCK_STREAM
	if strings.HasSuffix(network, "6") {
		family = unix.AF_INET6
	}
	if strings.HasPrefix(network, "udp") {
		kind = unix.SOCK_DGRAM
	}
	socket, err := unix.Socket(family, kind|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	return unix.Sendmsg(unix.Stdin, []byte{0}, unix.UnixRights(socket), nil, 0)
}
