package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/companion"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/lb/l7"
	"causeway/lb/l7/state"
	"causeway/observe/api"
)

// Environment variables that make the test binary run as a proxy.
const (
	envProxyVersion   = "CAUSEWAY_TEST_PROXY"         // the proxy's version
	envProxyBlockFile = "CAUSEWAY_TEST_PROXY_BLOCKED" // the proxy fails to start while this file exists
)

// neverReady is the version of a proxy that starts but never responds.
const neverReady = "never ready"

// runTestProxy runs the real proxy with one service on its listeners. The
// backend responds with the proxy's PID.
func runTestProxy(version string) error {
	if version == neverReady {
		time.Sleep(10 * time.Minute) // Its test kills it.
		return errors.New("nobody has ended this proxy")
	}
	if _, err := os.Stat(os.Getenv(envProxyBlockFile)); err == nil {
		return errors.New("there is no room")
	}
	flags := flag.NewFlagSet("proxy", flag.ContinueOnError)
	for _, ignored := range []string{"agent", "otlp", "trace-percent", "address-map-size"} {
		flags.String(ignored, "", "")
	}
	admin := flags.String("admin", "", "")
	n := flags.Int("listeners", 0, "")
	if err := flags.Parse(os.Args[1:]); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	backend, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	go func() {
		for {
			c, err := backend.Accept()
			if err != nil {
				return
			}
			go func() {
				fmt.Fprintln(c, os.Getpid())
				io.Copy(io.Discard, c)
				c.Close()
			}()
		}
	}()
	port := lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
	at := netip.MustParseAddrPort(backend.Addr().String())
	updates := []state.Update{
		{Reset: true}, {Self: &state.Self{Cluster: "east", Node: "node1"}}, {Route: &lb.Route{Port: port, Number: 80, App: lb.AppTCP, Options: lb.DefaultL7Options()}},
		{Target: &lb.Target{Port: port, Address: at.Addr(), Number: at.Port(), Cluster: "east"}},
	}
	var listeners []net.Listener
	for fd := range *n {
		l, err := listenerOf(3 + fd)
		if err != nil {
			return err
		}
		a := netip.MustParseAddrPort(l.Addr().String())
		updates = append(updates, state.Update{Frontend: &lb.Frontend{
			Address: a.Addr(), Port: a.Port(), Protocol: l4.TCP, ServicePort: port,
			L7: true,
		}})
		listeners = append(listeners, l)
	}
	line, err := json.Marshal(append(updates, state.Update{Synced: true}))
	if err != nil {
		return err
	}
	file := *admin + ".state"
	if err := os.WriteFile(file, line, 0o600); err != nil {
		return err
	}
	return l7.Run(ctx, l7.Config{Listeners: listeners, Admin: *admin, File: file, Version: version})
}

// fakeProxyPath records the changes to the datapath.
type fakeProxyPath struct {
	mu        sync.Mutex
	addresses []string // of the listeners that are set
	sets      int
}

func (f *fakeProxyPath) Set(listeners []*net.TCPListener) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sets++
	f.addresses = nil
	for _, l := range listeners {
		f.addresses = append(f.addresses, l.Addr().String())
	}
	return nil
}

func (f *fakeProxyPath) Clear() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addresses = nil
	return nil
}

// address returns where connections are redirected to, or "" if they are
// balanced at L4.
func (f *fakeProxyPath) address() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.addresses) == 0 {
		return ""
	}
	return f.addresses[0]
}

// supervised is a running supervisor that can be restarted.
type supervised struct {
	*Proxies
	path  *fakeProxyPath
	block string
	stop  func()
}

func supervise(t *testing.T, dir, version string, changes ...func(*Config)) *supervised {
	t.Helper()
	s := &supervised{path: &fakeProxyPath{}, block: filepath.Join(dir, "blocked")}
	cfg := Config{
		Dir: dir, Agent: "none", Command: []string{os.Args[0]}, Version: version,
		env:   []string{envProxyVersion + "=" + version, envProxyBlockFile + "=" + s.block},
		slack: tabletest.Timeout,
	}
	for _, change := range changes {
		change(&cfg)
	}
	var err error
	s.Proxies, err = New(cfg, s.path, func() (bool, <-chan struct{}) { return true, nil },
		slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	s.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		s.stop()
		for _, n := range s.sockets.list() {
			if pid, err := companion.Serving(s.sockets.path(n)); err == nil && pid != 0 && pid != os.Getpid() {
				unix.Kill(pid, unix.SIGKILL)
				alive := func() bool { return unix.Kill(pid, 0) == nil }
				tabletest.Eventually(t, "a proxy ends",
					func() bool { unix.Wait4(pid, nil, unix.WNOHANG, nil); return !alive() })
			}
		}
	})
	return s
}

// serving waits for an active proxy whose PID is not in not.
func (s *supervised) serving(t *testing.T, not ...int) int {
	t.Helper()
	pid := 0
	tabletest.Eventually(t, "a proxy serves", func() bool {
		c := s.snapshot().current
		if c == nil || s.path.address() == "" {
			return false
		}
		pid = c.pid
		return !slices.Contains(not, pid)
	})
	return pid
}

// connect returns a connection to the proxy, and the PID of the process that
// serves it.
func connect(t *testing.T, to string) (net.Conn, int, error) {
	t.Helper()
	c, err := net.DialTimeout("tcp", to, tabletest.Timeout)
	if err != nil {
		return nil, 0, err
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(tabletest.Timeout))
	var pid int
	_, err = fmt.Fscanln(c, &pid)
	return c, pid, err
}

// The first connections after a service is annotated are proxied like later ones.
func TestFirstConnectionsWaitForTheProxy(t *testing.T) {
	s := supervise(t, t.TempDir(), "v1")
	tabletest.Eventually(t, "connections are handed over", func() bool { return s.path.address() != "" })
	if s.snapshot().current != nil {
		t.Fatal("there is a proxy already: nothing is tested")
	}
	_, pid, err := connect(t, s.path.address())
	if err != nil || pid != s.serving(t) {
		t.Errorf("served by %d, %v", pid, err)
	}
}

func TestKilledProxyIsFollowedByAnother(t *testing.T) {
	s := supervise(t, t.TempDir(), "v1")
	first := s.serving(t)
	at := s.path.address()
	if _, pid, err := connect(t, at); err != nil || pid != first {
		t.Fatalf("served by %d, %v; want %d", pid, err, first)
	}
	if err := unix.Kill(first, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	// Connections that arrive while there is no proxy wait for the next one.
	for range 3 {
		if _, pid, err := connect(t, at); err != nil || pid == first {
			t.Errorf("served by %d, %v", pid, err)
		}
	}
	s.path.mu.Lock()
	defer s.path.mu.Unlock()
	if s.path.sets != 1 {
		t.Errorf("connections were handed over %d times, the listeners are the same", s.path.sets)
	}
}

// waitStopped waits until every thread of a process has stopped.
func waitStopped(t *testing.T, pid int) {
	t.Helper()
	for deadline := time.Now().Add(tabletest.Timeout); ; time.Sleep(time.Millisecond) {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		if err != nil || len(threads) == 0 {
			t.Fatalf("process %d has no threads: %v", pid, err)
		}
		running := slices.ContainsFunc(threads, func(file string) bool {
			stat, err := os.ReadFile(file)
			return err == nil && !bytes.Contains(stat, []byte(") T "))
		})
		if !running {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("process %d does not stop", pid)
		}
	}
}

func TestStuckProxyIsKilled(t *testing.T) {
	s := supervise(t, t.TempDir(), "v1")
	first := s.serving(t)
	at := s.path.address()
	if err := unix.Kill(first, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	waitStopped(t, first)
	if _, pid, err := connect(t, at); err != nil || pid == first {
		t.Errorf("served by %d, %v", pid, err)
	}
	if second := s.serving(t, first); second == first {
		t.Error("the stuck proxy is still in service")
	}
}

func TestProxyThatCannotStart(t *testing.T) {
	s := supervise(t, t.TempDir(), "v1")
	first := s.serving(t)
	at := s.path.address()
	if err := os.WriteFile(s.block, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := unix.Kill(first, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	waiting := make(chan error, 1)
	go func() {
		_, _, err := connect(t, at)
		waiting <- err
	}()
	tabletest.Eventually(t, "connections are balanced at L4", func() bool { return s.path.address() == "" })
	if err := <-waiting; err == nil {
		t.Error("who waited was served, by nobody")
	}
	tabletest.Eventually(t, "the problem is shown", func() bool {
		return strings.Contains(strings.Join(s.snapshot().problems.Messages(), "\n"), "there is no room")
	})
	if err := os.Remove(s.block); err != nil {
		t.Fatal(err)
	}
	s.serving(t, first)
	if _, _, err := connect(t, s.path.address()); err != nil {
		t.Errorf("with a proxy again: %v", err)
	}
	tabletest.Eventually(t, "no problem is left", func() bool { return len(s.snapshot().problems) == 0 })
}

func TestLivingProxyIsTakenOver(t *testing.T) {
	dir := t.TempDir()
	s := supervise(t, dir, "v1")
	first := s.serving(t)
	at := s.path.address()
	long, _, err := connect(t, at)
	if err != nil {
		t.Fatal(err)
	}
	s.stop()
	if _, pid, err := connect(t, at); err != nil || pid != first {
		t.Errorf("without an agent: served by %d, %v", pid, err)
	}
	again := supervise(t, dir, "v1")
	if pid := again.serving(t); pid != first {
		t.Errorf("process %d serves, want %d as before", pid, first)
	}
	if again.path.address() != at {
		t.Errorf("connections are handed to %s, want %s", again.path.address(), at)
	}
	long.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := long.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a long connection ended: %v", err)
	}
	// The adopted listeners work like new ones.
	if err := unix.Kill(first, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if _, pid, err := connect(t, at); err != nil || pid == first {
		t.Errorf("after its end: served by %d, %v", pid, err)
	}
}

func TestSlowProxyIsTakenOver(t *testing.T) {
	dir := t.TempDir()
	s := supervise(t, dir, "v1")
	first := s.serving(t)
	s.stop()
	if err := unix.Kill(first, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	waitStopped(t, first)
	defer time.AfterFunc(adminTimeout*3/2, func() { unix.Kill(first, unix.SIGCONT) }).Stop()
	if pid := supervise(t, dir, "v1").serving(t); pid != first {
		t.Errorf("process %d serves, want %d as before", pid, first)
	}
}

func TestRestartAppliesANewSampleRate(t *testing.T) {
	dir := t.TempDir()
	sampling := func(rate float64) func(*Config) {
		return func(c *Config) {
			c.OTLP = "http://127.0.0.1:4317"
			c.TraceSampleRate = &rate
		}
	}
	s := supervise(t, dir, "v1", sampling(0))
	first := s.serving(t)
	s.stop()
	args := companion.Command(supervise(t, dir, "v1", sampling(0.07)).serving(t, first))
	if i := slices.Index(args, "--trace-percent"); i < 0 || args[i+1] != "7" {
		t.Errorf("the new proxy has the arguments %q, want --trace-percent 7", args)
	}
}

func TestResizedAddressMapReplacesTheProxy(t *testing.T) {
	dir := t.TempDir()
	sized := func(n int) func(*Config) { return func(c *Config) { c.AddressMapSize = n } }
	s := supervise(t, dir, "v1", sized(64))
	first := s.serving(t)
	s.stop()
	args := companion.Command(supervise(t, dir, "v1", sized(128)).serving(t, first))
	if i := slices.Index(args, "--address-map-size"); i < 0 || args[i+1] != "128" {
		t.Errorf("the new proxy has the arguments %q, want --address-map-size 128", args)
	}
}

// TestUpgrade has a new agent adopt a proxy of an older version, and then
// upgrades the proxy manually, while clients keep connecting.
func TestUpgrade(t *testing.T) {
	dir := t.TempDir()
	s := supervise(t, dir, "v1")
	first := s.serving(t)
	at := s.path.address()
	long, _, err := connect(t, at)
	if err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	failed := make(chan error, 1)
	served := atomic.Int64{}
	go func() {
		defer close(failed)
		for {
			select {
			case <-stop:
				return
			default:
			}
			c, err := net.DialTimeout("tcp", at, tabletest.Timeout)
			if err == nil {
				c.SetDeadline(time.Now().Add(tabletest.Timeout))
				_, err = c.Read(make([]byte, 1))
				c.Close()
			}
			if err != nil {
				failed <- err
				return
			}
			served.Add(1)
		}
	}()
	s.stop()
	next := supervise(t, dir, "v2")
	second := next.serving(t, first)
	if err := next.Upgrade(t.Context()); err != nil {
		t.Fatal(err)
	}
	third := next.snapshot().current.pid
	if third == first || third == second {
		t.Errorf("process %d serves after the upgrade by hand, as before", third)
	}
	if got := len(next.snapshot().retiring); got == 0 {
		t.Error("the first proxy is gone, with a connection that goes on")
	}
	tabletest.Eventually(t, "the second proxy ends", func() bool { return len(next.snapshot().retiring) == 1 })
	before := served.Load()
	tabletest.Eventually(t, "more are served", func() bool { return served.Load() > before+50 || len(failed) > 0 })
	close(stop)
	if err := <-failed; err != nil {
		t.Errorf("a connection failed: %v", err)
	}
	long.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := long.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a long connection ended: %v", err)
	}
	long.Close()
	tabletest.Eventually(t, "the first proxy ends, too", func() bool { return len(next.snapshot().retiring) == 0 })
	if got := next.sockets.list(); len(got) != 1 {
		t.Errorf("sockets that are left: %v", got)
	}
	// A new proxy that fails leaves the old one serving.
	if err := os.WriteFile(next.block, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := next.Upgrade(t.Context()); err == nil || !strings.Contains(err.Error(), "there is no room") {
		t.Errorf("upgrade to what can't start: %v", err)
	}
	if pid := next.serving(t); pid != third {
		t.Errorf("process %d serves after a failed upgrade, want %d", pid, third)
	}
}

func TestSilentProxyIsUnknown(t *testing.T) {
	proc := &process{admin: adminClient{filepath.Join(t.TempDir(), "gone")}, lastResponse: time.Now().Add(time.Hour)}
	proc.status.Failovers = []string{"west fails most requests"}
	port := lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}}
	v := View{
		Proxies: &Proxies{role: podsRole, view: proxiesView{current: proc}},
		Routes:  func() []lb.Route { return []lb.Route{{Port: port}} },
	}
	if got := v.Failovers(); len(got) != 1 || got[0].ID != problem.ClusterFailing {
		t.Errorf("a current status gives the problems %v", got)
	}

	proc.lastResponse = time.Now().Add(-2 * maxStatusAge)
	if got := v.Failovers(); len(got) != 1 || got[0].ID != problem.L7Proxy || !got[0].Since.Equal(proc.lastResponse) {
		t.Errorf("an old status gives the problems %v", got)
	}
	if _, _, err := v.Report(false); err == nil {
		t.Error("a proxy that does not respond has a report")
	}
	if got := v.Shares(false)[port]; got == nil || got.Code != api.CodeUnknown {
		t.Errorf("a proxy that does not respond has the shares %v", got)
	}
}
