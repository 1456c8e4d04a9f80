package relay_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	testport "causeway/internal/dev/testenv/port"
	"causeway/internal/unroot"
	"causeway/tunnel/transit"
	"causeway/tunnel/transit/relay"
)

const tokenFile = "/run/secrets/kubernetes.io/serviceaccount/token"

// transitMain is the test binary as a transit process. In its mount namespace it
// first gets a world-readable token, as in a pod.
func transitMain(dir string) error {
	if !unroot.Restarted() {
		err := errors.Join(os.MkdirAll("/run", 0o755), unix.Mount("run", "/run", "tmpfs", 0, "mode=755"))
		if err == nil {
			err = errors.Join(os.MkdirAll(filepath.Dir(tokenFile), 0o755), os.WriteFile(tokenFile, nil, 0o644))
		}
		if err != nil {
			return err
		}
	}
	return relay.RunUnprivileged(context.Background(), dir, slog.Default())
}

// command returns a transit process that starts with every kind of privilege.
func (n *node) command() *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", "transit", n.dir)
	cmd.Env = append(os.Environ(), "TOKEN=secret")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Unshareflags: unix.CLONE_NEWNS, AmbientCaps: []uintptr{unix.CAP_NET_ADMIN},
		Credential: &syscall.Credential{Groups: []uint32{0, 4}},
	}
	return cmd
}

// follow acts as a new agent with the node's current settings until n.stop.
func (n *node) follow() {
	var err error
	n.client, err = transit.NewClient(n.dir, n.self)
	must(n.t, err)
	must(n.t, n.client.Configure(n.config()))
	ctx, cancel := context.WithCancel(context.Background())
	var agent sync.WaitGroup
	agent.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			_ = n.client.Follow(ctx)
		}
	})
	n.stop = func() {
		cancel()
		agent.Wait()
	}
	n.t.Cleanup(n.stop)
}

func privilegedPort(t *testing.T) uint16 { return testport.ClaimBetween(t, 601, 1023) }

func wantUnprivileged(t *testing.T, pid int) {
	t.Helper()
	ids := strings.Repeat(fmt.Sprint(" ", transit.UID), 4)
	want := []string{"Uid:" + ids, "Gid:" + ids, "Groups:", "NoNewPrivs: 1"}
	for _, set := range []string{"Inh", "Prm", "Eff", "Bnd", "Amb"} {
		want = append(want, "Cap"+set+": 0000000000000000")
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if len(threads) < 2 {
		t.Fatalf("the process has the threads %v", threads)
	}
	for _, thread := range threads {
		status, err := os.ReadFile(thread)
		must(t, err)
		var lines []string
		for line := range strings.Lines(string(status)) {
			lines = append(lines, strings.Join(strings.Fields(line), " "))
		}
		for _, line := range want {
			if !slices.Contains(lines, line) {
				t.Errorf("%s lacks %q", thread, line)
			}
		}
	}
	// Root owns the /proc files of a process that is not dumpable.
	var stat unix.Stat_t
	must(t, unix.Stat(threads[0], &stat))
	if stat.Uid != 0 {
		t.Error("the process is dumpable")
	}
	env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil || bytes.Contains(env, []byte("TOKEN")) {
		t.Errorf("the process has the agent's environment: %v", err)
	}
	if _, err := os.Stat(fmt.Sprintf("/proc/%d/root%s", pid, tokenFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the process sees the ServiceAccount token: %v", err)
	}
}

// wantReadOnlyConfig checks the permissions of the process's user in its directory.
func wantReadOnlyConfig(t *testing.T, dir string) {
	t.Helper()
	files, _ := filepath.Glob(dir + "/*")
	for _, file := range append(files, dir) {
		var stat unix.Stat_t
		must(t, unix.Lstat(file, &stat))
		allowed := map[string]uint32{dir: 0o050, transit.ConfigFile(dir): 0o040}[file]
		if stat.Uid != 0 || stat.Mode&0o077 != allowed {
			t.Errorf("%s has owner %d and mode %o", file, stat.Uid, stat.Mode&0o777)
		}
	}
}

// largeBuffers returns the number of a process's UDP sockets if all have large
// buffers, and otherwise 0.
func largeBuffers(t *testing.T, pid int) (count int) {
	process, err := unix.PidfdOpen(pid, 0)
	must(t, err)
	defer unix.Close(process)
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	must(t, err)
	for _, entry := range entries {
		number, _ := strconv.Atoi(entry.Name())
		fd, err := unix.PidfdGetfd(process, number, 0)
		if err != nil {
			continue
		}
		option := func(name int) int {
			value, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, name)
			return value
		}
		udp := option(unix.SO_PROTOCOL) == unix.IPPROTO_UDP
		size := min(option(unix.SO_RCVBUF), option(unix.SO_SNDBUF))
		unix.Close(fd)
		if udp && size < 14<<20 { // The kernel doubles the size.
			return 0
		} else if udp {
			count++
		}
	}
	return count
}

func TestUnprivilegedProcess(t *testing.T) {
	testenv.Root(t)
	t.Parallel()
	east := newCluster(t, "east", 1, 1, 1, true)
	west := newCluster(t, "west", 2, 1, 1, true)
	a := east.nodes[0]
	b := west.nodes[0]
	a.stop()
	// The files start out private.
	for path, mode := range map[string]os.FileMode{a.dir: 0o700, transit.ConfigFile(a.dir): 0o600} {
		must(t, errors.Join(os.Chown(path, 0, 0), os.Chmod(path, mode)))
	}
	a.self.Port = privilegedPort(t)
	a.self.ClusterPort = privilegedPort(t)
	a.follow()
	cmd := a.command()
	cmd.Stderr = t.Output()
	must(t, cmd.Start())
	exited := sync.OnceValue(cmd.Wait)
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = exited()
	})
	pid := cmd.Process.Pid

	// Both clusters dial, each time with a new key.
	rejoin := func() {
		join(west, east, a.exposed().String())
		east.peers[west].Addresses = []string{b.exposed().String()}
		east.configure()
	}
	wantWorking := func(since time.Time) {
		t.Helper()
		passes := exchanges(a, b)
		testenv.Eventually(t, "all links are new, and datagrams pass", func() bool {
			links := a.client.Status().Peer("west").Links
			outdated := slices.ContainsFunc(links, func(l transit.LinkStatus) bool {
				return !l.Up || l.Since.Before(since)
			})
			return len(links) == 6 && !outdated && passes()
		})
		// The forwarder has two, the hub two, and the dialed link one.
		testenv.Eventually(t, "all UDP sockets have large buffers", func() bool { return largeBuffers(t, pid) == 5 })
		wantUnprivileged(t, pid)
		wantReadOnlyConfig(t, a.dir)
	}
	rejoin()
	wantWorking(time.Time{})

	// Without an agent, the process still opens links.
	a.stop()
	began := time.Now()
	rejoin()
	testenv.Eventually(t, "the process dials without an agent", func() bool {
		return slices.ContainsFunc(b.client.Status().Peer("east").Links, func(l transit.LinkStatus) bool {
			return l.Up && !l.Dialed && l.Transport == transit.UDP && l.Since.After(began)
		})
	})
	a.follow()
	wantWorking(began)

	// The next agent has other ports, one of which is in use at first.
	a.stop()
	a.self.Port = privilegedPort(t)
	a.self.ForwardPort = privilegedPort(t)
	squatter, err := net.Listen("tcp", a.exposed().String())
	must(t, err)
	defer squatter.Close()
	began = time.Now()
	a.follow()
	rejoin()
	testenv.Eventually(t, "the conflict is reported", func() bool {
		return strings.Contains(a.client.Status().Error, "address already in use; choose another transit.port")
	})
	squatter.Close()
	wantWorking(began)

	must(t, os.Chmod(transit.ConfigFile(a.dir), 0o600))
	testenv.Eventually(t, "an unreadable configuration is reported", func() bool {
		return strings.Contains(a.client.Status().Error, "cannot read its configuration")
	})
	must(t, a.client.Configure(nil))
	must(t, exited())
}

func TestProcessDoesNotRunIfItCannotDropRoot(t *testing.T) {
	testenv.Root(t)
	t.Parallel()
	n := newCluster(t, "east", 1, 1, 1, true).nodes[0]
	n.stop()
	for _, lacking := range []uintptr{unix.CAP_SETUID, unix.CAP_SETPCAP} {
		var output bytes.Buffer
		cmd := n.command()
		started := make(chan error)
		cmd.Stderr = &output
		go func() {
			runtime.LockOSThread() // The thread ends with the goroutine.
			started <- errors.Join(unix.Prctl(unix.PR_CAPBSET_DROP, lacking, 0, 0, 0), cmd.Start())
		}()
		must(t, <-started)
		timeout := time.AfterFunc(testTimeout, func() { _ = cmd.Process.Kill() })
		err := cmd.Wait()
		if !timeout.Stop() || err == nil || !strings.Contains(output.String(), "cannot switch to user 64733") {
			t.Errorf("without capability %d, the process ended with %v and logged %q", lacking, err, &output)
		}
	}
}
