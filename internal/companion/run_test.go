package companion

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/wait"
)

// With "serve SOCKET BUILD", the test binary sends one byte to each client.
func init() {
	if len(os.Args) != 4 || os.Args[1] != "serve" {
		return
	}
	os.Remove(os.Args[2])
	l, err := net.Listen("unix", os.Args[2])
	for err == nil {
		var conn net.Conn
		if conn, err = l.Accept(); err == nil {
			_, _ = conn.Write([]byte{0})
			conn.Close()
		}
	}
	os.Exit(1)
}

func newSupervisor(t *testing.T) *Supervisor {
	s := &Supervisor{
		Name: "the server", Group: new(Group), MaxBackoff: time.Millisecond,
		Log: Log{Path: filepath.Join(t.TempDir(), "log"), Largest: 1 << 20},
	}
	t.Cleanup(func() { _ = s.Last().Stop(context.Background(), 0) })
	return s
}

// runAgent ends the first connections with end, and exits during the next one.
func runAgent(t *testing.T, socket, build string, connections int, end func(string, int) error) *Supervisor {
	s := newSupervisor(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s.Run(ctx, Server{
		Socket: socket, Command: []string{os.Args[0], "serve", socket, build}, Grace: time.Minute,
		Prepare: func(context.Context) {}, Failed: func(err error) { t.Log(err) },
		Follow: func(_ context.Context, outdated bool) error {
			if outdated {
				return nil
			}
			connections--
			if connections >= 0 {
				return end(socket, s.Last().PID())
			}
			cancel()
			return nil
		},
	})
	return s
}

func TestRun(t *testing.T) {
	fail := func(err error) func(string, int) error { return func(string, int) error { return err } }
	crash := func(_ string, pid int) error { return errors.Join(io.EOF, unix.Kill(pid, unix.SIGKILL)) }
	stall := func(socket string, _ int) error {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			return err
		}
		defer conn.Close()
		raw, _ := conn.(*net.UnixConn).SyscallConn()
		_ = raw.Read(func(fd uintptr) bool { // The byte arrives before the deadline passes.
			n, _, _ := unix.Recvfrom(int(fd), []byte{0}, unix.MSG_PEEK)
			return n >= 0
		})
		_ = conn.SetReadDeadline(time.Now())
		_, err = wait.LateReader{Conn: conn}.Read([]byte{0})
		return errors.Join(io.EOF, err)
	}
	for name, tc := range map[string]struct {
		build       string
		connections int
		end         func(string, int) error
		replaced    bool
		restarts    uint64
	}{
		"adopted":       {"v1", 0, nil, false, 0},
		"upgraded":      {"v2", 0, nil, true, 0},
		"crashes":       {"v1", 2, crash, true, 2},
		"hangs":         {"v1", 1, fail(os.ErrDeadlineExceeded), true, 1},
		"stalled agent": {"v1", 1, stall, false, 0},
		"keeps failing": {"v1", maxReconnects + 1, fail(io.EOF), true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			socket := filepath.Join(t.TempDir(), "s")
			first := runAgent(t, socket, "v1", 0, nil).Last()
			s := runAgent(t, socket, tc.build, tc.connections, tc.end)
			pid, err := Serving(socket)
			if pid == 0 || (pid != first.PID()) != tc.replaced || first.Exited() != tc.replaced {
				t.Errorf("process %d serves (%v) after %d (exited: %t)", pid, err, first.PID(), first.Exited())
			}
			if got := s.Group.Status(time.Now()).Restarts; got != tc.restarts {
				t.Errorf("%d restarts, want %d", got, tc.restarts)
			}
			if _, err := newSupervisor(t).Adopt(socket, Subcommand("other")); !errors.Is(err, ErrForeign) {
				t.Errorf("adopting a process of another kind: %v", err)
			}
		})
	}
}

func TestFailedStart(t *testing.T) {
	for _, tc := range []struct {
		script, want string
		timeout      time.Duration
	}{
		{"echo port in use", "exited immediately: port in use", time.Minute},
		{"exec sleep 600", "did not start within", 10 * time.Millisecond},
	} {
		s := newSupervisor(t)
		p, err := s.Start(exec.Command("sh", "-c", tc.script))
		if err != nil {
			t.Fatal(err)
		}
		err = s.AwaitReady(t.Context(), tc.timeout, func() (bool, error) { return false, nil })
		if err == nil || !strings.Contains(err.Error(), tc.want) || unix.Kill(p.PID(), 0) == nil {
			t.Errorf("%s: got %v, want %q and no process", tc.script, err, tc.want)
		}
	}
}
