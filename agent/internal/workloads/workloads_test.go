package workloads

import (
	"cmp"
	"context"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/identity/spiffe/svid"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/policy"
)

// node is a one-node cluster. Its pods are loopback addresses.
type node struct {
	*testing.T
	*svid.Issuer
	cfg    Config
	tables *table.Tables
	etcd   *fake.Memory
	server *Server
	stop   func()
	// failure makes the authority fail.
	failure atomic.Pointer[error]

	mu    sync.Mutex
	peers map[string]kvstore.Store
}

func (n *node) Sign(ctx context.Context, pod svid.Pod, csr []byte) ([]*x509.Certificate, error) {
	if err := n.failure.Load(); err != nil {
		return nil, *err
	}
	pod.ServiceAccount = cmp.Or(pod.ServiceAccount, pod.Name) // The controller would ask the API server.
	return n.Issuer.Sign(ctx, pod, csr)
}

func (n *node) Trust(ctx context.Context) (svid.Trust, error) {
	if err := n.failure.Load(); err != nil {
		return svid.Trust{}, *err
	}
	trust, err := n.Issuer.Trust(ctx)
	trust.TTL = 0 // Poll as often as possible.
	return trust, err
}

func newNode(t *testing.T, cluster string, ttl time.Duration) *node {
	n := &node{T: t, etcd: fake.NewMemory()}
	log := slog.New(slog.DiscardHandler)
	t.Cleanup(func() { n.etcd.Close() })
	var err error
	n.Issuer, err = svid.NewIssuer(svid.Config{
		TrustDomain: cluster + ".mesh", TTL: ttl, Store: &svid.EtcdStore{Etcd: n.etcd, Cluster: cluster},
		Etcd: n.etcd, Log: log,
	})
	n.check(err)
	n.check(n.Sync(t.Context()))
	dir := t.TempDir()
	n.tables = tabletest.New(t)
	n.cfg = Config{
		Cluster: cluster, Mesh: "mesh", Authority: n, Log: log,
		Tables: Tables{DB: n.tables.DB, Endpoints: n.tables.Endpoints},
		Listen: []netip.AddrPort{netip.MustParseAddrPort(port.Reserve(t))},
		KeyDir: filepath.Join(dir, "keys"), BundleFile: filepath.Join(dir, "bundles.json"),
		Peers: func() map[string]kvstore.Store {
			n.mu.Lock()
			defer n.mu.Unlock()
			return maps.Clone(n.peers)
		},
	}
	n.addPod("web", "127.0.0.2")
	n.start()
	return n
}

func (n *node) check(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func (n *node) start() {
	server := New(n.cfg)
	ctx, cancel := context.WithCancel(n.Context())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	n.server, n.stop = server, sync.OnceFunc(func() { cancel(); <-done })
	n.Cleanup(n.stop)
	n.eventually(func() error {
		conn, err := net.Dial("tcp", n.cfg.Listen[0].String())
		if err == nil {
			conn.Close()
		}
		return err
	})
}

func (n *node) setPeers(peers map[string]kvstore.Store) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peers = peers
}

// addPod adds a pod whose service account has its name.
func (n *node) addPod(name, ip string) {
	tabletest.Put(n.T, n.tables, n.tables.Endpoints, identity.Endpoint{
		Namespace: "shop", Name: name, Address: netip.MustParseAddr(ip), Created: time.Now(),
		Labels: identity.Labels{policy.ServiceAccountLabel: name},
	})
}

func (n *node) removePod(name string) {
	txn := n.tables.DB.WriteTxn(n.tables.Endpoints)
	n.check(table.Remove(txn, n.tables.Endpoints, "shop/"+name))
	txn.Commit()
}

func dialerAt(ip string) *net.Dialer {
	return &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
}

func from(ip string) grpc.DialOption {
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return dialerAt(ip).DialContext(ctx, "tcp", address)
	})
}

func (n *node) client(ip string) *workloadapi.Client {
	c, err := workloadapi.New(n.Context(), workloadapi.WithAddr("tcp://"+n.cfg.Listen[0].String()),
		workloadapi.WithDialOptions(from(ip)))
	n.check(err)
	n.Cleanup(func() { c.Close() })
	return c
}

// fetch returns the verified SVID of the pod at ip.
func (n *node) fetch(ip string) (*x509svid.SVID, error) {
	c := n.client(ip)
	defer c.Close()
	x, err := c.FetchX509Context(n.Context())
	if err != nil {
		return nil, err
	}
	_, _, err = x509svid.Verify(x.DefaultSVID().Certificates, x.Bundles)
	return x.DefaultSVID(), err
}

func (n *node) mustFetch(ip string) (s *x509svid.SVID) {
	n.Helper()
	n.eventually(func() (err error) { s, err = n.fetch(ip); return err })
	return s
}

// watcher follows a pod's stream. go-spiffe's X509Source reads its bundles without
// a lock, which the race detector rejects.
type watcher struct {
	latest atomic.Pointer[workloadapi.X509Context]
}

func (w *watcher) OnX509ContextUpdate(x *workloadapi.X509Context) { w.latest.Store(x) }
func (w *watcher) OnX509ContextWatchError(error)                  {}

func (w *watcher) GetX509SVID() (*x509svid.SVID, error) { return w.latest.Load().DefaultSVID(), nil }

func (w *watcher) GetX509BundleForTrustDomain(domain spiffeid.TrustDomain) (*x509bundle.Bundle, error) {
	return w.latest.Load().Bundles.GetX509BundleForTrustDomain(domain)
}

func (n *node) source(ip string) *watcher {
	var watching sync.WaitGroup
	w := &watcher{}
	c := n.client(ip)
	watching.Go(func() { _ = c.WatchX509Context(n.Context(), w) }) // It ends with the test.
	n.Cleanup(watching.Wait)
	n.eventually(func() error {
		if w.latest.Load() == nil {
			return errors.New("no SVID yet")
		}
		return nil
	})
	return w
}

func (n *node) eventually(check func() error) {
	n.Helper()
	testenv.Succeeds(n, "the check", check)
}

func (n *node) wantProblem(text string) {
	n.Helper()
	n.eventually(func() error {
		if problems := strings.Join(n.server.Problems().Messages(), "\n"); !strings.Contains(problems, text) {
			return fmt.Errorf("problems: %q, want %q", problems, text)
		}
		return nil
	})
}

func TestCallerIsIdentifiedByItsIP(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	first := n.mustFetch("127.0.0.2")
	if first.ID.String() != "spiffe://east.mesh/ns/shop/sa/web" ||
		!n.mustFetch("127.0.0.2").Certificates[0].Equal(first.Certificates[0]) {
		t.Errorf("ID %s, or a second request was signed again", first.ID)
	}
	for _, ip := range []string{"127.0.0.1", "127.0.0.3"} {
		if s, err := n.fetch(ip); err == nil {
			t.Errorf("%s is no pod, but got %s", ip, s.ID)
		}
	}

	old, err := dialerAt("127.0.0.2").Dial("tcp", n.cfg.Listen[0].String())
	n.check(err)
	defer old.Close()
	_, err = old.Read(make([]byte, 1)) // The server has accepted it.
	n.check(err)
	n.removePod("web")
	n.addPod("db", "127.0.0.2")
	if id := n.mustFetch("127.0.0.2").ID; id.Path() != "/ns/shop/sa/db" {
		t.Errorf("the IP's next pod got %s", id)
	}
	if _, err := io.ReadAll(old); err == nil {
		t.Error("the previous pod's connection was not reset")
	}
	if files, _ := os.ReadDir(n.cfg.KeyDir); len(files) != 1 {
		t.Errorf("%d keys are saved for one pod", len(files))
	}
}

func TestUnsupportedRequests(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	if _, err := n.client("127.0.0.2").FetchJWTSVID(t.Context(),
		jwtsvid.Params{Audience: "a"}); status.Code(err) != codes.Unimplemented {
		t.Errorf("JWT: %v", err)
	}
	conn, err := grpc.NewClient(n.cfg.Listen[0].String(), from("127.0.0.2"),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	n.check(err)
	defer conn.Close()
	stream, err := workload.NewSpiffeWorkloadAPIClient(conn).FetchX509SVID(t.Context(), &workload.X509SVIDRequest{})
	n.check(err)
	if _, err := stream.Recv(); status.Code(err) != codes.InvalidArgument {
		t.Errorf("without the security header: %v", err)
	}
}

func TestConnectionsAreLimitedPerPod(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	n.addPod("db", "127.0.0.3")
	for range maxConnectionsPerPod {
		n.source("127.0.0.2")
	}
	if _, err := n.fetch("127.0.0.2"); err == nil {
		t.Error("a connection beyond the limit was served")
	}
	n.mustFetch("127.0.0.3")
	if s := n.server.Status(); s.Issued != 2 || s.OverLimit == 0 {
		t.Errorf("issued %d SVIDs for two pods, and rejected %d connections", s.Issued, s.OverLimit)
	}
}

func TestStreamRenewsAndFailsAfterExpiry(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", 3*time.Second)
	source := n.source("127.0.0.2")
	first, err := source.GetX509SVID()
	n.check(err)
	n.eventually(func() error {
		if now, _ := source.GetX509SVID(); now.PrivateKey.Public().(interface{ Equal(crypto.PublicKey) bool }).
			Equal(first.PrivateKey.Public()) {
			return errors.New("the stream has delivered no new key")
		}
		return nil
	})
	n.failure.Store(new(errors.New("controller: connection refused")))
	n.eventually(func() error {
		if _, err := n.fetch("127.0.0.2"); status.Code(err) != codes.Unavailable {
			return fmt.Errorf("after expiry: %v", err)
		}
		return nil
	})
	n.failure.Store(new(fmt.Errorf("%w: the pod runs elsewhere", svid.ErrDenied)))
	n.addPod("db", "127.0.0.3")
	n.eventually(func() error {
		if _, err := n.fetch("127.0.0.3"); status.Code(err) != codes.PermissionDenied {
			return fmt.Errorf("denied pod: %v", err)
		}
		return nil
	})
}

func TestRenewalIsAtHalfLife(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	expires := n.mustFetch("127.0.0.2").Certificates[0].NotAfter
	n.stop()
	for _, p := range n.server.callers.pods {
		if left := expires.Sub(p.credential.RenewAt); left.Round(5*time.Minute) != 30*time.Minute {
			t.Errorf("it is renewed %v before it expires", left)
		}
	}
}

func TestFederationSurvivesOutagesUntilDisconnect(t *testing.T) {
	t.Parallel()
	east := newNode(t, "east", time.Hour)
	west := newNode(t, "west", time.Hour)
	theirs := west.mustFetch("127.0.0.2")
	ours := east.mustFetch("127.0.0.2")
	trusted := func() error {
		c := east.client("127.0.0.2")
		defer c.Close()
		bundles, err := c.FetchX509Bundles(t.Context())
		if err == nil {
			_, _, err = x509svid.Verify(theirs.Certificates, bundles)
		}
		return err
	}
	if trusted() == nil {
		t.Fatal("west is trusted before it is connected")
	}
	link := west.etcd.Client()
	defer link.Close()
	east.setPeers(map[string]kvstore.Store{"west": link})
	east.eventually(trusted)

	// West publishes its root as east's.
	bundle, _ := west.Issuer.Trust(t.Context())
	east.check(west.etcd.Put(t.Context(), svid.BundleKey("west"), svid.Bundle{
		Domain: "east.mesh", Roots: bundle.Bundle.Roots,
	}.Encode()))
	east.wantProblem(`the trust bundle of cluster west is rejected: it is for trust domain "east.mesh"`)
	east.check(trusted())

	link.Disconnect()
	east.failure.Store(new(errors.New("controller: connection refused")))
	east.stop()
	east.start()
	east.wantProblem("controller: connection refused")
	east.check(trusted())
	if !east.mustFetch("127.0.0.2").Certificates[0].Equal(ours.Certificates[0]) {
		t.Error("the restarted agent serves another SVID")
	}

	source := east.source("127.0.0.2")
	_, _, err := x509svid.Verify(theirs.Certificates, source)
	east.check(err)
	east.setPeers(nil)
	east.eventually(func() error {
		if _, _, err := x509svid.Verify(theirs.Certificates, source); err == nil {
			return errors.New("west is still trusted")
		}
		return nil
	})
}

func TestPeerThatDisablesTheFeatureIsNoLongerTrusted(t *testing.T) {
	t.Parallel()
	east := newNode(t, "east", time.Hour)
	west := newNode(t, "west", time.Hour)
	expectBundles := func(n int) {
		t.Helper()
		east.eventually(func() error {
			if b := east.server.Status().Bundles; len(b) != n {
				return fmt.Errorf("got the bundles %v, want %d", b, n)
			}
			return nil
		})
	}
	east.setPeers(map[string]kvstore.Store{"west": west.etcd})
	expectBundles(2)

	west.stop()
	east.check(west.etcd.Delete(t.Context(), kvstore.PrivatePrefix+"workload-ca"))
	east.check(svid.Withdraw(t.Context(), west.etcd, "west"))
	expectBundles(1)

	east.check(west.Sync(t.Context()))
	expectBundles(2)
}

func TestPeerBundleUpdatesAreRateLimited(t *testing.T) {
	t.Parallel()
	east := newNode(t, "east", time.Hour)
	west := newNode(t, "west", time.Hour)
	east.setPeers(map[string]kvstore.Store{"west": west.etcd})
	trust, _ := west.Issuer.Trust(t.Context())
	bundle := trust.Bundle
	start := time.Now()
	const updates = 3
	for range updates {
		bundle.Roots = append(bundle.Roots, bundle.Roots[0])
		east.check(west.etcd.Put(t.Context(), svid.BundleKey("west"), bundle.Encode()))
		east.eventually(func() error {
			if b := east.server.Status().Bundles; len(b) != 2 || len(b[1].Roots) != len(bundle.Roots) {
				return fmt.Errorf("bundles: %v", b)
			}
			return nil
		})
	}
	if took := time.Since(start); took < (updates-1)*peersInterval {
		t.Errorf("%d updates were applied in %v", updates, took)
	}
}

func TestReplacedCAIsAdoptedAtOnce(t *testing.T) {
	t.Parallel()
	n := newNode(t, "east", time.Hour)
	old := n.mustFetch("127.0.0.2")
	source := n.source("127.0.0.2")
	n.check(n.etcd.Delete(t.Context(), kvstore.PrivatePrefix+"workload-ca"))
	n.check(n.Sync(t.Context()))
	n.eventually(func() error {
		if _, _, err := x509svid.Verify(old.Certificates, source); err == nil {
			return errors.New("the old CA is still trusted")
		}
		now, _ := source.GetX509SVID()
		_, _, err := x509svid.Verify(now.Certificates, source)
		return err
	})
}
