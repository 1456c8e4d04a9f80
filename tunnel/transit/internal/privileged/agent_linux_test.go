package privileged

import (
	"net"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
)

func TestAgentSelectsBBRForAWaitingSocket(t *testing.T) {
	testenv.Root(t)
	all, _ := os.ReadFile("/proc/sys/net/ipv4/tcp_available_congestion_control")
	if !strings.Contains(string(all), "bbr") {
		testenv.KernelLacks(t, "BBR")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	socket := os.NewFile(uintptr(fd), "link")
	defer socket.Close()
	must(unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno"))
	raw, err := socket.SyscallConn()
	must(err)
	agent := NewAgent()
	agent.UseBBR(raw)

	t.Chdir(t.TempDir()) // Its path can be too long for a Unix socket.
	listener, err := net.Listen("unixpacket", Socket("."))
	must(err)
	defer listener.Close()
	var tasks sync.WaitGroup
	t.Cleanup(tasks.Wait)
	tasks.Go(func() { _ = Serve(t.Context(), ".", nil) })
	conn, err := listener.Accept()
	must(err)
	tasks.Go(func() { agent.Run(t.Context(), conn.(*net.UnixConn)) })
	testenv.Eventually(t, "the socket uses BBR", func() bool {
		name, _ := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION)
		return name == "bbr"
	})
}
