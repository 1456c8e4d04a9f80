package clustermesh

import (
	"bufio"
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

// serverEnv makes the test binary run an etcd server in a directory instead of
// the tests, so that a test can kill it like a real one.
const serverEnv = "CAUSEWAY_CLUSTERMESH_TEST_SERVER"

func TestMain(m *testing.M) {
	if dir := os.Getenv(serverEnv); dir != "" {
		os.Exit(serverMain(dir))
	}
	goleak.VerifyTestMain(m)
}

func serverMain(dir string) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	cert := filepath.Join(dir, "cert.pem")
	key := filepath.Join(dir, "key.pem")
	err := server.Serve(ctx, server.Config{
		DataDir: filepath.Join(dir, "data"), ListenClient: os.Getenv(serverEnv + "_LISTEN"), UnsafeNoFsync: true,
		LogLevel: "error",
		CAFile:   cert, CertFile: cert, KeyFile: key, Ready: func(net.Addr) { fmt.Println("ready") },
	})
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// etcdServer is a server in a separate process.
type etcdServer struct {
	dir, address string
	cmd          *exec.Cmd
}

func startEtcd(t testing.TB) *etcdServer {
	t.Helper()
	e := &etcdServer{dir: t.TempDir(), address: port.Reserve(t)}
	writeSelfSigned(t, e.dir)
	e.start(t)
	t.Cleanup(e.kill)
	return e
}

// start returns once the server is ready.
func (e *etcdServer) start(t testing.TB) {
	t.Helper()
	e.cmd = exec.Command(os.Args[0])
	e.cmd.Env = append(os.Environ(), serverEnv+"="+e.dir, serverEnv+"_LISTEN="+e.address)
	e.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	e.cmd.Stderr = os.Stderr
	stdout, err := e.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := e.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "ready\n" {
		t.Fatalf("etcd says %q, %v", line, err)
	}
}

func (e *etcdServer) kill() {
	_ = e.cmd.Process.Kill()
	_ = e.cmd.Wait()
}

// wipe deletes the data of a killed server.
func (e *etcdServer) wipe(t testing.TB) {
	t.Helper()
	if err := os.RemoveAll(filepath.Join(e.dir, "data")); err != nil {
		t.Fatal(err)
	}
}

// open returns a client, optionally with a custom dialer.
func (e *etcdServer) open(t testing.TB, dial func(context.Context, string) (net.Conn, error)) kvstore.Store {
	t.Helper()
	cert := filepath.Join(e.dir, "cert.pem")
	key := filepath.Join(e.dir, "key.pem")
	s, err := etcd.Dial(context.Background(), etcd.Config{
		Endpoints: []string{e.address}, CAFile: cert, CertFile: cert, KeyFile: key, Dial: dial,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// writeSelfSigned writes a self-signed CA certificate that serves both client
// and server.
func writeSelfSigned(t testing.TB, dir string) {
	t.Helper()
	template := &x509.Certificate{
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	pair, err := pki.SelfSigned(template)
	if err != nil {
		t.Fatal(err)
	}
	if err := pki.WriteFiles(filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), pair); err != nil {
		t.Fatal(err)
	}
}
