package wireguard

import (
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/tunnel/internal/namespace"
)

const listenAndExit = "CAUSEWAY_TEST_LISTEN_AND_EXIT"

// The caller of listen is the process that a socket's clients see as its server.
func init() {
	if os.Getenv(listenAndExit) != "" {
		if err := unix.Listen(3, 16); err != nil {
			panic(err)
		}
		os.Exit(0)
	}
}

// A process loses its command line and namespaces before its last thread closes
// its socket. The test holds the socket open to prolong that state.
func TestExitingProcessIsNotForeign(t *testing.T) {
	a, b := connectedPair(t, KindUserspace)
	a.awaitSaved(hasPeers)
	a.close()
	var space *namespace.Namespace
	var err error
	a.in(func() { space, err = namespace.Current() })
	must(t, err)
	defer space.Close()
	p := newProcess(&a.cfg, a.cfg.deviceName(0), space)
	must(t, p.stop())

	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	socket := os.NewFile(uintptr(fd), "socket")
	defer socket.Close()
	must(t, unix.Bind(fd, &unix.SockaddrUnix{Name: socketPath(p.device)}))
	cmd := exec.Command(os.Args[0])
	cmd.Env, cmd.ExtraFiles = append(os.Environ(), listenAndExit+"=1"), []*os.File{socket}
	must(t, cmd.Start())
	defer func() { must(t, cmd.Wait()) }()
	testenv.Eventually(t, "the process is a zombie", func() bool { return processState(cmd.Process.Pid) == "Z" })

	a.open()
	awaitPacket(t, b, a, 0, 0)
}
