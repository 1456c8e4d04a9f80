//go:build linux

package nodecreds

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/peering/castore"
	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/kvstore/server"
	"causeway/observe/api"
)

var quiet = slog.New(slog.DiscardHandler)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, what string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: got %v, want an error with %q", what, err, text)
	}
}

// background runs f until the returned function is called, or the test ends.
func background(t testing.TB, f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := f(ctx); err != nil && ctx.Err() == nil {
			t.Error(err)
		}
	}()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	return stop
}

// cluster is the embedded etcd and a CA holder. Its tests are not parallel, because
// starting etcd writes global variables.
type cluster struct {
	*Service
	t                *testing.T
	dir              string
	etcd, nodeAPI    string
	stopEtcd, stopCA func()
	rotations        atomic.Int32
	ahead            atomic.Int64
	objects          *objects // nil without Kubernetes
}

func newCluster(t *testing.T, objects *objects) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), etcd: port.Reserve(t), nodeAPI: port.Reserve(t), objects: objects}
	c.startEtcd()
	return c
}

func (c *cluster) now() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }

// startEtcd starts an etcd without data.
func (c *cluster) startEtcd() {
	t := c.t
	authority, err := pki.Ensure(c.dir, "east", nil, time.Now())
	must(t, err)
	ready := make(chan struct{})
	c.stopEtcd = background(t, func(ctx context.Context) error {
		return server.Serve(ctx, server.Config{
			DataDir: t.TempDir(), ListenClient: c.etcd, UnsafeNoFsync: true, LogOutput: io.Discard, Confinement: Rules{"east"},
			CAFile: c.file("ca.crt"), CertFile: c.file("server.crt"), KeyFile: c.file("server.key"), Ready: func(net.Addr) { close(ready) },
		})
	})
	select {
	case <-ready:
	case <-time.After(time.Minute):
		t.Fatal("etcd did not start")
	}
	root := RootConfig([]string{c.etcd}, authority)
	c.Service = New(Config{
		Cluster: "east", Authority: authority, Root: root, Store: c.dial(root), Mirror: DirMirror(c.file("revoked")), Now: c.now, Log: quiet,
		OnRevoke: func(context.Context) ([]string, error) { c.rotations.Add(1); return nil, nil },
	})
	if c.objects != nil {
		c.Nodes = c.objects
	}
}

func (c *cluster) file(name string) string { return filepath.Join(c.dir, name) }

func (c *cluster) dial(cfg etcd.Config) kvstore.Store {
	cfg.RequestTimeout = 30 * time.Second
	store, err := etcd.Dial(context.Background(), cfg)
	must(c.t, err)
	c.t.Cleanup(func() { store.Close() })
	return store
}

func (c *cluster) startHolder() *cluster {
	t := c.t
	s := c.Service
	must(t, Prepare(t.Context(), s.Root, s.Store, c.objects != nil))
	server, err := nodeapi.NewServer(nodeapi.ServerConfig{TLS: s.ServerTLS(), Identify: s.Identify, Admit: s.Admit, Log: quiet})
	must(t, err)
	s.Register(server)
	listener, err := net.Listen("tcp", c.nodeAPI)
	must(t, err)
	stopAPI := background(t, func(ctx context.Context) error { return server.Serve(ctx, listener) })
	stopRun := background(t, s.Run)
	c.stopCA = func() { stopAPI(); stopRun() }
	testenv.Succeeds(t, "revocations are loaded", func() error { return s.Admit("any") })
	return c
}

func (c *cluster) loseData() {
	c.stopCA()
	c.stopEtcd()
	c.startEtcd()
	c.startHolder()
}

type node struct {
	*Renewer
	machine Machine
	entry   identity.Node
	c       *cluster
}

// node returns the machine nodeN, which has no credential yet.
func (c *cluster) node(n int) *node {
	dir := c.t.TempDir()
	entry := nodeEntry(n)
	m := Machine{Cluster: "east", Endpoints: []string{c.nodeAPI}, Files: Files(filepath.Join(dir, "credentials")), TokenFile: filepath.Join(dir, "token")}
	k := &Renewer{
		Files: m.Files, Cluster: "east", Node: entry.Name, Claims: claimsOf(entry), Issuer: m, Now: c.now, Log: quiet,
	}
	if c.objects != nil {
		k.Issuer = boundToken{c, entry.Name}
	}
	return &node{k, m, entry, c}
}

func (n *node) giveToken(token string) *node {
	must(n.c.t, os.WriteFile(n.machine.TokenFile, []byte(token+"\n"), 0o600))
	return n
}

func (c *cluster) token(name string) string {
	token, err := c.CreateToken(c.t.Context(), api.JoinTokenRequest{Node: name})
	must(c.t, err)
	return token.Token
}

// join gets a credential, and publishes the node's entry with it.
func (n *node) join() kvstore.Store {
	t := n.c.t
	t.Helper()
	if n.c.objects == nil {
		n.giveToken(n.c.token(n.Node))
	}
	must(t, n.Renew(t.Context()))
	store := n.dial()
	must(t, n.publish(store))
	return store
}

func (n *node) dial() kvstore.Store {
	return n.c.dial(etcd.Config{Endpoints: []string{n.c.etcd}, CAFile: n.Files.CA(), CertFile: n.Files.Pair(), KeyFile: n.Files.Pair()})
}

func (n *node) publish(store kvstore.Store) error {
	return store.Put(n.c.t.Context(), identity.NodeKey("east", n.Node), identity.EncodeNode(n.entry), kvstore.Leased)
}

func (c *cluster) keys(prefix string) (keys []string) {
	entries, err := c.Store.List(c.t.Context(), prefix)
	must(c.t, err)
	for _, e := range entries {
		keys = append(keys, e.Key)
	}
	return keys
}

func TestJoinToken(t *testing.T) {
	ctx := t.Context()
	c := newCluster(t, nil).startHolder()
	wantError(t, "no token", c.node(1).Renew(ctx), "clustermesh node token node1")
	replaced := c.token("node1")
	token := c.token("node1")
	wantError(t, "a replaced token", c.node(1).giveToken(replaced).Renew(ctx), "a newer one has replaced it")
	wantError(t, "a truncated token", c.node(1).giveToken(token[:len(token)-3]).Renew(ctx), "not a complete join token")
	wantError(t, "another node's token", c.node(2).giveToken(token).Renew(ctx), "is for node node1")
	otherCA, _ := parseToken(token)
	otherCA.ca[0]++
	wantError(t, "another CA", c.node(1).giveToken(otherCA.String()).Renew(ctx), "does not have the CA")

	n := c.node(1).giveToken(token)
	must(t, n.Obtain(ctx))
	must(t, n.publish(n.dial()))
	if info, err := os.Stat(n.Files.Pair()); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the key's file: %v, %v", info, err)
	}
	wantError(t, "a used token", c.node(1).giveToken(token).Renew(ctx), "has been used")

	first := n.leaf()
	must(t, os.Remove(n.machine.TokenFile))
	must(t, n.Renew(ctx))
	if second := n.leaf(); second.Equal(first) || second.Subject.CommonName != first.Subject.CommonName {
		t.Errorf("renewed %s as %s, or not at all", first.Subject, second.Subject)
	}
	_, err := n.machine.Issue(ctx, Request{Cluster: "east", Node: "node2", Claims: n.Claims})
	wantError(t, "another node's name", err, "is for node east/node1")

	rival := c.node(2).giveToken(c.token("node2"))
	rival.Claims.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/20")}
	wantError(t, "another node's CIDR", rival.Renew(ctx), "belongs to node node1")
	must(t, c.Forget(ctx, "node1"))
	must(t, rival.Renew(ctx))

	late := c.node(3).giveToken(c.token("node3"))
	c.ahead.Store(int64(2 * time.Hour))
	wantError(t, "an expired token", late.Renew(ctx), "expired")
}

// The node API reserves room for these addresses.
func TestJoinedMachinesHaveKnownAddresses(t *testing.T) {
	c := newCluster(t, nil).startHolder()
	n := c.node(1).giveToken(c.token("node1"))
	must(t, n.Renew(t.Context()))

	got, err := c.Addresses(t.Context())
	if err != nil || !slices.Contains(got, n.entry.Address) {
		t.Errorf("got %v and %v, want %s", got, err, n.entry.Address)
	}
}

func TestNodesAreConfined(t *testing.T) {
	ctx := t.Context()
	c := newCluster(t, nil).startHolder()
	one := c.node(1).join()
	two := c.node(2).join()
	for _, key := range []string{"ca", "tokens/a", "workload-ca", "credentials/nodes/node1", "credentials/tokens/node2", "credentials/revoked/node1"} {
		_, err := one.Get(ctx, private+key)
		if err2 := one.Put(ctx, private+key, []byte("{}")); !errors.Is(err, kvstore.ErrDenied) || !errors.Is(err2, kvstore.ErrDenied) {
			t.Errorf("%s: read: %v; write: %v", key, err, err2)
		}
	}
	other := identity.NodeKey("east", "node2")
	wantError(t, "delete another node", one.Delete(ctx, other), "not this node's")
	must(t, one.Evict(ctx, other)) // To node1, that lease does not exist.
	if _, err := one.Get(ctx, other); err != nil {
		t.Errorf("node1 has revoked node2's lease: %v", err)
	}

	// The real allocator's transactions pass, also when they race.
	labels := identity.Labels{"io.kubernetes.pod.namespace": "web"}
	allocators := []*identity.Allocator{identity.NewAllocator(one, "east", 1, "node1", quiet), identity.NewAllocator(two, "east", 1, "node2", quiet)}
	var racing sync.WaitGroup
	for _, a := range allocators {
		racing.Go(func() {
			for range 20 {
				if _, err := a.Allocate(ctx, labels); err != nil || a.Release(ctx, labels) != nil {
					t.Errorf("allocate and release: %v", err)
				}
			}
		})
	}
	racing.Wait()
	number, err := allocators[1].Allocate(ctx, labels)
	must(t, err)
	wantError(t, "delete an identity in use", one.Delete(ctx, identity.IdentityKey("east", number)), "in use")
	must(t, allocators[1].Release(ctx, labels))
	if left := c.keys(identity.IdentitiesPrefix("east")); len(left) > 0 {
		t.Errorf("an unused identity was not deleted: %v", left)
	}
}

func TestRevoke(t *testing.T) {
	ctx := t.Context()
	c := newCluster(t, nil).startHolder()
	good := c.node(1)
	bad := c.node(2)
	goodStore := good.join()
	badStore := bad.join()
	// A second connection has a second lease.
	must(t, bad.dial().Put(ctx, identity.AddressKey("east", netip.MustParseAddr("10.1.2.9")), []byte(`{"node":"node2"}`), kvstore.Leased))
	<-badStore.Watch(ctx, kvstore.Prefix)
	must(t, os.Remove(bad.machine.TokenFile))

	_, err := c.Revoke(ctx, "node9")
	wantError(t, "an unknown node", err, "has no node")
	wantError(t, "readmit a valid node", c.Readmit(ctx, "node1"), "not revoked")
	_, err = c.Revoke(ctx, "node2")
	must(t, err)
	if left := c.keys(kvstore.Prefix); !slices.Equal(left, []string{identity.NodeKey("east", "node1")}) || c.rotations.Load() != 1 {
		t.Errorf("after the revocation, etcd has %v, and secrets were replaced %d times", left, c.rotations.Load())
	}
	cutOff := func(when string) {
		t.Helper()
		testenv.Succeeds(t, when, func() error {
			if _, err := badStore.Get(ctx, identity.ClusterKey); !errors.Is(err, kvstore.ErrDenied) {
				return fmt.Errorf("read: %v", err)
			}
			return nil
		})
		wantError(t, when, bad.publish(badStore), "denied")
		wantError(t, when, bad.Renew(ctx), "revoked")
	}
	cutOff("after the revocation")
	_, err = c.CreateToken(ctx, api.JoinTokenRequest{Node: "node2"})
	wantError(t, "a token for a revoked node", err, "readmit")

	background(t, func(ctx context.Context) error { return good.Run(ctx, goodStore) })
	c.loseData()
	cutOff("after etcd has lost its data")
	testenv.Succeeds(t, "the other node recovers", func() error { _, err := c.Store.Get(ctx, identity.NodeKey("east", "node1")); return err })

	must(t, c.Readmit(ctx, "node2"))
	cutOff("the old certificate after readmission")
	bad.join()
	if err := bad.Run(ctx, badStore); !errors.Is(err, ErrChanged) {
		t.Errorf("with a new user, Run returned %v", err)
	}
}

func TestForgottenMachines(t *testing.T) {
	ctx := t.Context()
	c := newCluster(t, nil).startHolder()
	forgotten := func(number int) *node {
		n := c.node(number)
		n.join()
		must(t, os.Remove(n.machine.TokenFile))
		must(t, c.Store.Delete(ctx, tokensPrefix+n.Node)) // A migrated machine has none.
		must(t, c.Forget(ctx, n.Node))
		return n
	}

	revoked := forgotten(1)
	_, err := c.Revoke(ctx, "node1")
	must(t, err)
	if c.rotations.Load() != 1 {
		t.Errorf("secrets were replaced %d times", c.rotations.Load())
	}
	must(t, c.Readmit(ctx, "node1"))
	wantError(t, "the old certificate after readmission", revoked.Renew(ctx), "was revoked")

	replaced := forgotten(2)
	c.node(2).join()
	_, err = c.Identify(ctx, nodeapi.Credential{Cert: replaced.leaf()})
	wantError(t, "the certificate of a replaced machine", err, "was revoked")

	must(t, forgotten(3).Renew(ctx)) // Forgetting alone does not revoke.

	must(t, c.pruneDepartures(ctx))
	if left := c.keys(departedPrefix); !slices.Equal(left, []string{departedPrefix + "node1"}) {
		t.Errorf("the departures are %v", left)
	}
	c.ahead.Store(int64(validity + time.Hour))
	must(t, c.pruneDepartures(ctx))
	if left := c.keys(departedPrefix); len(left) > 0 {
		t.Errorf("expired departures remain: %v", left)
	}
}

func TestMigration(t *testing.T) {
	ctx := t.Context()
	c := newCluster(t, nil)
	must(t, castore.PrepareStore(ctx, c.Root, c.Authority))
	files := etcd.Config{Endpoints: []string{c.etcd}, CAFile: c.file("ca.crt"), CertFile: c.file("agent.crt"), KeyFile: c.file("agent.key")}
	shared := c.dial(files)
	nodes := []*node{c.node(1), c.node(2)}
	for _, n := range nodes {
		must(t, n.publish(shared))
		n.Issuer = Migration{n.machine, files.CAFile, files.CertFile, files.KeyFile}
	}
	c.startHolder()
	for _, n := range nodes {
		must(t, c.finishMigration(ctx))
		if _, err := shared.Get(ctx, castore.Key); err != nil {
			t.Fatalf("the shared user lost its access before %s had migrated: %v", n.Node, err)
		}
		_, err := c.Revoke(ctx, "node1")
		wantError(t, "revoke during the migration", err, "has not finished")
		must(t, n.Renew(ctx))
		must(t, MarkMigrated(ctx, n.dial(), n.Node))
	}
	testenv.Succeeds(t, "the migration ends", func() error {
		if mode, err := Mode(ctx, c.Store); mode != api.CredentialsPerNode {
			return fmt.Errorf("%s, %v", mode, err)
		}
		return nil
	})
	if _, err := shared.Get(ctx, identity.ClusterKey); !errors.Is(err, kvstore.ErrDenied) || len(c.keys(castore.Key)) > 0 {
		t.Errorf("afterwards the shared user gets %v, and etcd has %v", err, c.keys(castore.Key))
	}
	wantError(t, "the shared certificate afterwards", nodes[0].Renew(ctx), "no longer valid")
}

// objects stands in for the API server, and boundToken for its authentication.
type objects struct {
	mu    sync.Mutex
	nodes map[string]*NodeObject
}

func (o *objects) set(name string, object *NodeObject) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.nodes[name] = object
	if object == nil {
		delete(o.nodes, name)
	}
}

func (o *objects) Get(_ context.Context, name string) (*NodeObject, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.nodes[name], nil
}

func (o *objects) Names(context.Context) ([]string, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.nodes)), nil
}

type boundToken struct {
	c    *cluster
	node string
}

func (b boundToken) Issue(ctx context.Context, r Request) (Response, error) {
	return b.c.issue(ctx, b.node, nodeapi.Credential{}, r)
}

func TestNodeObjectsLimitClaims(t *testing.T) {
	ctx := t.Context()
	kube := &objects{nodes: map[string]*NodeObject{}}
	c := newCluster(t, kube)
	one := c.node(1)
	two := c.node(2)
	wantError(t, "an etcd that does not confine nodes", one.Renew(ctx), "kvstore --node-credentials")
	c.startHolder()
	wantError(t, "no Node", one.Renew(ctx), "there is no Node")
	kube.set("node1", &NodeObject{"a", one.Claims})
	kube.set("node2", &NodeObject{"b", two.Claims})
	one.join()
	own := two.Claims
	two.Claims = one.Claims
	wantError(t, "claims that the Node lacks", two.Renew(ctx), "does not have the address")
	kube.set("node2", &NodeObject{"b", one.Claims}) // A kubelet reports its own addresses.
	wantError(t, "another Node's claims", two.Renew(ctx), "belongs to Node node1")
	kube.set("node1", &NodeObject{"a", own})
	must(t, two.Renew(ctx))

	one.Claims = own
	must(t, one.Renew(ctx))
	old := one.dial()
	_, err := old.List(ctx, kvstore.Prefix) // It connects with the present certificate.
	must(t, err)
	kube.set("node1", &NodeObject{"recreated", own})
	must(t, one.Renew(ctx))
	if _, err := old.Get(ctx, identity.ClusterKey); !errors.Is(err, kvstore.ErrDenied) {
		t.Errorf("the user of a replaced Node gets %v", err)
	}
	wantError(t, "forget a Node that exists", c.forgetDeleted(ctx, "node1"), "still has its Node")
	kube.set("node1", nil)
	must(t, c.forgetDeleted(ctx, "node1"))
	if left := slices.Concat(c.keys(kvstore.Prefix), c.keys(grantsPrefix)); !slices.Equal(left, []string{grantsPrefix + "node2"}) {
		t.Errorf("after node1 was deleted, etcd has %v", left)
	}

	for _, name := range []string{"node1", "node2"} { // The first has no Node any more.
		_, err = c.Revoke(ctx, name)
		must(t, err)
	}
	kube.set("node2", &NodeObject{"recreated", two.Claims})
	wantError(t, "a revoked name with a new Node", two.Renew(ctx), "was revoked")
	wantError(t, "its other calls", c.Admit("node2"), "was revoked")
}

func TestClockThatWasAheadDoesNotLockOut(t *testing.T) {
	const skew = 25 * 24 * time.Hour
	ctx := t.Context()
	c := newCluster(t, nil).startHolder()
	n := c.node(1)
	n.join()
	usable := func(when string) {
		t.Helper()
		if !pki.ValidAt(n.leaf(), time.Now()) {
			t.Errorf("%s, the certificate is valid from %s", when, n.leaf().NotBefore)
		}
	}

	n.Now = time.Now
	n.Issuer = issuerFunc(func(ctx context.Context, r Request) (Response, error) {
		cert, err := c.Authority.Sign([]byte(r.CSR), pki.Request{User: n.leaf().Subject.CommonName, Validity: validity},
			time.Now().Add(skew))
		return Response{Cert: string(cert), CA: string(c.Authority.CertPEM())}, err
	})
	wantError(t, "the CA holder is ahead", n.Renew(ctx), "synchronize the clocks")
	usable("while the CA holder is ahead")
	if len(n.Problems()) != 1 {
		t.Errorf("problems %q", n.Problems())
	}

	n.Now = func() time.Time { return time.Now().Add(skew) }
	must(t, n.Renew(ctx))
	n.Now = time.Now
	n.Issuer = n.machine
	if !n.due() {
		t.Error("a certificate that is not valid yet is not due")
	}
	must(t, n.Renew(ctx))
	usable("after all clocks were ahead")
}

type issuerFunc func(context.Context, Request) (Response, error)

func (f issuerFunc) Issue(ctx context.Context, r Request) (Response, error) { return f(ctx, r) }
