//go:build linux && !client

package daemoncmd

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
)

// testEtcd is an in-process etcd, run by etcdCerts.
type testEtcd struct {
	*testing.T
	dir, address string
	log          bytes.Buffer
}

// run serves until during returns.
func (s *testEtcd) run(during func()) error {
	s.Helper()
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	ready := make(chan net.Addr, 1)
	ended := make(chan error, 1)
	certs := &etcdCerts{dir: filepath.Join(s.dir, "pki"), cluster: "east", now: time.Now, log: &s.log}
	go func() {
		ended <- certs.serve(ctx, server.Config{
			DataDir: filepath.Join(s.dir, "data"), ListenClient: s.address, UnsafeNoFsync: true, LogLevel: "error",
		}, func(addr net.Addr) { ready <- addr })
	}()
	select {
	case err := <-ended:
		return err
	case <-ready:
	}
	during()
	cancel()
	return <-ended
}

func (s *testEtcd) file(name string) string { return filepath.Join(s.dir, "pki", name) }

func (s *testEtcd) dial(cert string) kvstore.Store {
	s.Helper()
	store, err := etcd.Dial(context.Background(), etcd.Config{
		Endpoints: []string{s.address}, CAFile: s.file("ca.crt"), CertFile: s.file(cert + ".crt"), KeyFile: s.file(cert + ".key"),
	})
	if err != nil {
		s.Fatal(err)
	}
	return store
}

func newTestEtcd(t *testing.T) *testEtcd {
	return &testEtcd{T: t, dir: t.TempDir(), address: port.Reserve(t)}
}

// TestKVStoreWithItsOwnCertificates restarts etcd, removes its CA key, and
// replaces its CA.
func TestKVStoreWithItsOwnCertificates(t *testing.T) {
	s := newTestEtcd(t)
	ctx := t.Context()
	agentReads := func() {
		t.Helper()
		agent := s.dial(pki.FileAgent)
		server := s.dial(pki.FileServer)
		defer agent.Close()
		defer server.Close()
		entry, err := agent.Get(ctx, castore.Key)
		if err != nil {
			t.Fatal(err)
		}
		stored, err := castore.Decode(entry.Value)
		if err != nil {
			t.Fatal(err)
		}
		if file, err := os.ReadFile(s.file("ca.crt")); err != nil || !bytes.Equal(file, stored.CertPEM()) {
			t.Errorf("etcd's CA differs from the file's, %v", err)
		}
		// A certificate without an etcd user has no access.
		if _, err := server.Get(ctx, kvstore.Prefix+"x"); !errors.Is(err, kvstore.ErrDenied) {
			t.Errorf("the server's own certificate: %v", err)
		}
	}
	for range 2 {
		if err := s.run(agentReads); err != nil {
			t.Fatal(err)
		}
	}
	before, err := os.ReadFile(s.file("ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	// Without the CA key, etcd keeps using its existing certificates.
	if err := os.Remove(s.file("ca.key")); err != nil {
		t.Fatal(err)
	}
	if err := s.run(agentReads); err != nil || !strings.Contains(s.log.String(), "ca.key is missing from") {
		t.Errorf("without the CA key: %v, %s", err, s.log.String())
	}
	// Files from another CA.
	other, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if err := pki.WriteFiles(s.file("ca.crt"), s.file("ca.key"), pki.Pair{Cert: other.CertPEM(), Key: other.KeyPEM()}); err != nil {
		t.Fatal(err)
	}
	if err := s.run(func() { t.Error("ready with another CA") }); !errors.Is(err, castore.ErrOtherAuthority) {
		t.Errorf("another CA: %v", err)
	}
	if strings.Contains(s.log.String(), string(before[30:60])) {
		t.Error("the log shows a key")
	}
}

// TestKVStoreInit initializes an etcd that was started with existing certificates.
func TestKVStoreInit(t *testing.T) {
	s := newTestEtcd(t)
	ctx := t.Context()
	if _, err := pki.Ensure(filepath.Join(s.dir, "pki"), "east", nil, time.Now()); err != nil {
		t.Fatal(err)
	}
	serving, cancel := context.WithCancel(ctx)
	ready := make(chan net.Addr, 1)
	ended := make(chan error, 1)
	go func() {
		ended <- server.Serve(serving, server.Config{
			DataDir: filepath.Join(s.dir, "data"), ListenClient: s.address, UnsafeNoFsync: true, LogLevel: "error",
			CAFile: s.file("ca.crt"), CertFile: s.file("server.crt"), KeyFile: s.file("server.key"),
			Ready: func(addr net.Addr) { ready <- addr },
		})
	}()
	defer func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	select {
	case <-ready:
	case err := <-ended:
		ended <- err
		t.Fatal(err)
	}
	initialize := func(endpoint string) (string, error) {
		var out strings.Builder
		cmd := newKVStoreInitCommand()
		cmd.SetOut(&out)
		cmd.SetErr(&out)
		cmd.SetArgs([]string{"--endpoints", endpoint, "--ca", s.file("ca.crt"), "--ca-key", s.file("ca.key")})
		err := cmd.ExecuteContext(ctx)
		return out.String(), err
	}
	for range 2 {
		out, err := initialize("https://" + s.address)
		if err != nil || !strings.Contains(out, `certificates for user "agent"`) {
			t.Fatalf("%v: %s", err, out)
		}
	}
	server := s.dial(pki.FileServer)
	agent := s.dial(pki.FileAgent)
	defer server.Close()
	defer agent.Close()
	if _, err := server.Get(ctx, kvstore.Prefix+"x"); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("a certificate without a user: %v", err)
	}
	if _, err := agent.Get(ctx, castore.Key); err != nil {
		t.Error(err)
	}
	if err := os.Chmod(s.file("ca.key"), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := initialize(s.address)
	if cli.ExitCode(ctx, err, true) != cli.ExitFailed || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("a key that others can read: %v: %s", err, out)
	}
}

func TestWithBrackets(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:1": "192.0.2.1:1", "2001:db8::1:7961": "[2001:db8::1]:7961", "[2001:db8::1]:7961": "[2001:db8::1]:7961", ":1": ":1", "": "", "host:1": "host:1",
	} {
		if got := withBrackets(address); got != want {
			t.Errorf("%q: %q, want %q", address, got, want)
		}
	}
}
