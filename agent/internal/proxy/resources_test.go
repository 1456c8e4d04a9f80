package proxy

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/companion"
)

func TestLeakDoesNotUseUpTheProxysFiles(t *testing.T) {
	s := supervise(t, t.TempDir(), "v1", func(c *Config) {
		c.Command = []string{"sh", "-c", `ulimit -n 600 && exec "$0" "$@"`, os.Args[0]}
	})
	pid := s.serving(t)
	for range 700 {
		if _, _, err := connect(t, s.path.address()); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("a connection hangs")
		}
	}
	neighbor, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IP{127, 0, 0, 2}}}).Dial("tcp", s.path.address())
	if err != nil {
		t.Fatal(err)
	}
	defer neighbor.Close()
	neighbor.SetDeadline(time.Now().Add(tabletest.Timeout))
	var servedBy int
	if _, err := fmt.Fscanln(neighbor, &servedBy); servedBy != pid {
		t.Fatalf("the neighbor is served by %d, %v; want %d", servedBy, err, pid)
	}
	tabletest.Eventually(t, "the agent names the client", func() bool {
		u := s.Resources(netip.Addr.String)[0]
		return u.Lost > 500 && u.Heaviest == "127.0.0.1"
	})

	unix.Kill(pid, unix.SIGKILL)
	s.serving(t, pid)
	if n, u := s.cfg.Group.Status(time.Now()).Restarts, s.Resources(netip.Addr.String)[0]; n != 1 || u.Lost <= 500 {
		t.Errorf("%d restarts, and the usage %+v", n, u)
	}
}

func TestNewMemoryLimitReplacesTheProxy(t *testing.T) {
	dir := t.TempDir()
	pid := 0
	for _, memory := range []int64{40 << 20, 80 << 20} {
		s := supervise(t, dir, "v1", func(c *Config) { c.Group = &companion.Group{Memory: memory} })
		pid = s.serving(t, pid)
		if got := s.Resources(netip.Addr.String)[0].Capacity; got != int(memory/(40<<10)) {
			t.Errorf("%d bytes allow %d sockets", memory, got)
		}
		if s.cfg.Group.Status(time.Now()).Restarts != 0 {
			t.Error("a replacement counts as a restart")
		}
		s.stop()
	}
}
