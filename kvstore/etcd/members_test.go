package etcd

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

// startMembers starts the members of one store, and returns once all are ready.
func startMembers(t *testing.T, n int) []*process {
	t.Helper()
	members := newMembers(t, n)
	startAll(t, members)
	return members
}

func startAll(t *testing.T, members []*process) {
	t.Helper()
	for _, p := range members {
		p.begin(t)
	}
	for _, p := range members {
		p.waitReady(t)
	}
}

// newMembers configures the members of one store without starting them.
func newMembers(t *testing.T, n int) (members []*process) {
	t.Helper()
	ca := newTestCA(t)
	cfg := processMembers{Initial: map[string]string{}, Token: t.Name()}
	for i := range n {
		cfg.Initial[fmt.Sprintf("member-%d", i)] = port.Reserve(t)
	}
	certFile, keyFile := ca.issue(t, "server")
	rootCert, rootKey := ca.issue(t, protocol.RootUser)
	for i := range n {
		name := fmt.Sprintf("member-%d", i)
		p := &process{ca: ca, config: ProcessConfig{
			Name: name, DataDir: t.TempDir(), ListenClient: port.Reserve(t), CAFile: ca.file, Members: cfg,
			ListenHealth: port.Reserve(t),
		}}
		p.config.Members.ListenPeer = cfg.Initial[name]
		p.config.CertFile = certFile
		p.config.KeyFile = keyFile
		p.config.Root.CertFile = rootCert
		p.config.Root.KeyFile = rootKey
		p.client = Config{Endpoints: []string{p.config.ListenClient}, CAFile: ca.file}
		p.client.CertFile, p.client.KeyFile = ca.issue(t, "client")
		t.Cleanup(p.kill)
		members = append(members, p)
	}
	return members
}

// etcd keeps serving with two of three members, and the third catches up.
func TestMembers(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	must(t, m[0].dial(t, nil).Put(ctx, kvstore.Prefix+"a", []byte("1")))
	if got, err := m[1].dial(t, nil).Get(ctx, kvstore.Prefix+"a"); err != nil || string(got.Value) != "1" {
		t.Fatalf("another member has %v, %v", got, err)
	}
	for _, path := range []string{"/livez", "/readyz"} {
		resp, err := http.Get("http://" + m[0].config.ListenHealth + path)
		must(t, err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %s", path, resp.Status)
		}
	}

	m[2].kill()
	all := m[0].dial(t, func(c *Config) {
		c.Endpoints = []string{m[0].config.ListenClient, m[1].config.ListenClient, m[2].config.ListenClient}
	})
	testenv.Eventually(t, "a write without the third member", func() bool {
		return all.Put(ctx, kvstore.Prefix+"b", []byte("2")) == nil
	})
	m[2].start(t)
	if got, err := m[2].dial(t, nil).Get(ctx, kvstore.Prefix+"b"); err != nil || string(got.Value) != "2" {
		t.Errorf("the third member, back again, has %v, %v", got, err)
	}
}

// A revocation through one member ends watches on the others. Users who keep their
// access resume.
func TestMembersRevoke(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m := startMembers(t, 3)
	a := m[0].access(t)
	must(t, a.Prepare(ctx, "agent"))
	must(t, a.GrantRead(ctx, "peer-west", kvstore.Prefix))
	must(t, a.GrantRead(ctx, "peer-north", kvstore.Prefix))

	west := m[1].dialAs(t, "peer-west").(*etcd).client.Watch(ctx, kvstore.Prefix, clientv3.WithPrefix(),
		clientv3.WithCreatedNotify())
	if first := <-west; first.Err() != nil {
		t.Fatal(first.Err())
	}
	north := m[1].dialAs(t, "peer-north").(*etcd).client.Watch(ctx, kvstore.Prefix, clientv3.WithPrefix())
	must(t, a.Revoke(ctx, "peer-west"))
	timeout := time.After(waitTimeout)
	for ended := false; !ended; {
		select {
		case answer, open := <-west:
			ended = !open || answer.Err() != nil
		case <-timeout:
			t.Fatal("the watch of a user whose rights were taken at another member goes on")
		}
	}
	must(t, m[2].dialAs(t, "agent").Put(ctx, kvstore.Prefix+"x", nil))
	select {
	case answer := <-north:
		if answer.Err() != nil || len(answer.Events) != 1 {
			t.Errorf("who has the right to watch got %v, %v", answer.Events, answer.Err())
		}
	case <-timeout:
		t.Error("who has the right to watch gets nothing")
	}
}

// Other certificates from the same CA are rejected on the peer port.
func TestMembersAreNoUsers(t *testing.T) {
	t.Parallel()
	m := startMembers(t, 1)[0]
	get := func(cert, key string) error {
		pair, err := tls.LoadX509KeyPair(cert, key)
		must(t, err)
		pem, err := os.ReadFile(m.ca.file)
		must(t, err)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(pem)
		client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{
			RootCAs: roots, Certificates: []tls.Certificate{pair},
		}}}
		defer client.CloseIdleConnections()
		resp, err := client.Get("https://" + m.config.Members.ListenPeer + "/members")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	}
	must(t, get(m.config.CertFile, m.config.KeyFile))
	if err := get(m.ca.issue(t, "peer-west-abcdefgh")); err == nil {
		t.Error("a peer's certificate was taken for a member's")
	}
}
