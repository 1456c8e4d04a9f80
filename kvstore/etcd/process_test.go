package etcd

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
)

// ServerEnv makes the test binary run an etcd server instead of the tests, so that a
// test can kill it like a real one.
const ServerEnv = "CAUSEWAY_KVSTORE_TEST_SERVER"

// ProcessConfig is the part of a ServerConfig that tests set.
type ProcessConfig struct {
	DataDir, ListenClient, CAFile, CertFile, KeyFile string
	RosterFile                                       string
	Name, ListenHealth                               string
	QuotaBytes                                       int64
	LogLevel                                         string
	Members                                          processMembers
	Filtered                                         bool
	Root                                             struct{ CertFile, KeyFile string }
}

// processMembers has the fields of server.MembersConfig. Only the external tests can
// import that package, because it imports this one.
type processMembers struct {
	ListenPeer string
	Initial    map[string]string
	Token      string
}

// StartProcess gives the external tests a running server, and a client's configuration.
func StartProcess(t testing.TB) (ProcessConfig, Config) {
	p := startProcess(t)
	return p.config, p.client
}

// process is an etcd server in a process of its own.
type process struct {
	config ProcessConfig
	client Config
	ca     *testCA
	cmd    *exec.Cmd
	stdout *bufio.Reader
	log    *os.File // instead of stderr
}

// startProcess starts a server with a new data directory on a free port.
func startProcess(t testing.TB) *process {
	t.Helper()
	ca := newTestCA(t)
	p := &process{ca: ca, config: ProcessConfig{DataDir: t.TempDir(), ListenClient: port.Reserve(t), CAFile: ca.file}}
	p.config.CertFile, p.config.KeyFile = ca.issue(t, "server")
	p.client = Config{Endpoints: []string{p.config.ListenClient}, CAFile: ca.file}
	p.client.CertFile, p.client.KeyFile = ca.issue(t, "client")
	p.start(t)
	t.Cleanup(p.kill)
	return p
}

// start returns once the server is ready.
func (p *process) start(t testing.TB) {
	t.Helper()
	p.begin(t)
	p.waitReady(t)
}

// begin starts the server without waiting, because members become ready together.
func (p *process) begin(t testing.TB) {
	t.Helper()
	config, err := json.Marshal(p.config)
	if err != nil {
		t.Fatal(err)
	}
	p.cmd = exec.Command(os.Args[0])
	p.cmd.Env = append(os.Environ(), ServerEnv+"="+string(config))
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	p.cmd.Stderr = cmp.Or(p.log, os.Stderr)
	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p.stdout = bufio.NewReader(stdout)
}

func (p *process) waitReady(t testing.TB) {
	t.Helper()
	if line, err := p.stdout.ReadString('\n'); strings.TrimSpace(line) != "ready" {
		p.kill()
		t.Fatalf("server did not start: %q, %v", line, err)
	}
}

func (p *process) signal(t testing.TB, sig os.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
	// The other threads keep serving until one has been scheduled to take the
	// signal. A write that they applied but did not confirm would be repeated.
	for sig == syscall.SIGSTOP {
		_, err := syscall.Wait4(p.cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
		if err != syscall.EINTR {
			must(t, err)
			return
		}
	}
}

// kill is kill -9.
func (p *process) kill() {
	if p.cmd != nil {
		p.cmd.Process.Kill()
		p.cmd.Wait()
		p.cmd = nil
	}
}

// wipe removes the data of a server that isn't running.
func (p *process) wipe(t testing.TB) {
	t.Helper()
	if err := os.RemoveAll(p.config.DataDir); err != nil {
		t.Fatal(err)
	}
}

// dial returns a Store on the server; change, if not nil, edits its configuration.
func (p *process) dial(t testing.TB, change func(*Config)) kvstore.Store {
	t.Helper()
	cfg := p.client
	if change != nil {
		change(&cfg)
	}
	store, err := Dial(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return store
}

// waitTimeout is the timeout for events that are prompt unless the machine is busy.
const waitTimeout = 40 * time.Second

// put writes a value, and retries on ErrUnavailable: on a busy machine, a large
// write may exceed the request timeout.
func put(t testing.TB, s kvstore.Store, key string, value []byte) {
	t.Helper()
	testenv.Eventually(t, "written: "+key, func() bool {
		err := s.Put(t.Context(), key, value)
		if err != nil && !errors.Is(err, kvstore.ErrUnavailable) {
			t.Fatal(err)
		}
		return err == nil
	})
}
