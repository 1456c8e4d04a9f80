package companion

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestStart(t *testing.T) {
	log := Log{Path: filepath.Join(t.TempDir(), "log"), Largest: 100}
	cmd := exec.Command("sh", "-c", "echo began; echo and ended >&2; exec sleep 60", "shop")
	from, err := Start(cmd, log, "")
	if err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	ended := func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	defer ended()
	if sid, err := unix.Getsid(pid); err != nil || sid != pid {
		t.Errorf("it is in session %d, %v, want its own: a hangup would end it with the agent", sid, err)
	}
	// sh has written by then. During exec, a process has no command line.
	for got := Command(pid); got == nil || got[0] != "sleep"; got = Command(pid) {
		time.Sleep(time.Millisecond)
	}
	if got := Command(pid); !slices.Equal(got, []string{"sleep", "60"}) {
		t.Errorf("it was started as %q", got)
	}
	if got := log.LastWords(from); got != "and ended" {
		t.Errorf("its last log line is %q", got)
	}
	ended()
	if got := Command(pid); got != nil {
		t.Errorf("there is still %q", got)
	}

	silent := exec.Command("sh", "-c", ":")
	if from, err = Start(silent, log, ""); err != nil {
		t.Fatal(err)
	}
	_ = silent.Wait()
	if got := log.LastWords(from); got != "it logged nothing" {
		t.Errorf("the last log line of a silent process is %q", got)
	}
}

func TestLogIsRotated(t *testing.T) {
	log := Log{Path: filepath.Join(t.TempDir(), "log"), Largest: 10}
	if err := os.WriteFile(log.Path, []byte(strings.Repeat("x", 11)), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", "echo new")
	from, err := Start(cmd, log, "")
	if err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if text, err := os.ReadFile(log.Path); err != nil || string(text) != "new\n" || from != 0 {
		t.Errorf("the log is %q from %d on, %v", text, from, err)
	}
	if text, err := os.ReadFile(log.Previous()); len(text) != 11 {
		t.Errorf("the previous log is %q, %v", text, err)
	}
	if got := log.LastWords(100); got != "see "+log.Path {
		t.Errorf("after the log was truncated, the last line is %q", got)
	}
}

func TestServing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	if pid, err := Serving(path); pid != 0 || err != nil {
		t.Errorf("a socket that is not there is served by %d, %v", pid, err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	if pid, err := Serving(path); pid != os.Getpid() || err != nil {
		t.Errorf("it is served by %d, %v, want %d", pid, err, os.Getpid())
	}
	l.Close()
	if pid, err := Serving(path); pid != 0 || err != nil {
		t.Errorf("a socket that was left behind is served by %d, %v", pid, err)
	}
}

func TestBackoff(t *testing.T) {
	b := Backoff{First: time.Second, Longest: 10 * time.Second}
	for failures, want := range map[int]time.Duration{0: 0, 1: time.Second, 2: 2 * time.Second, 4: 8 * time.Second, 5: 10 * time.Second, 1000: 10 * time.Second} {
		if got := b.After(failures); got != want {
			t.Errorf("after %d failures it waits %s, want %s", failures, got, want)
		}
	}
}
