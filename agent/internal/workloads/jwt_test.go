package workloads

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"causeway/identity/spiffe/svid"
	"causeway/kvstore"
)

func (n *node) SignJWT(ctx context.Context, pod svid.Pod, audiences []string) (string, error) {
	if err := n.failure.Load(); err != nil {
		return "", *err
	}
	return n.Issuer.SignJWT(ctx, pod, audiences)
}

// newJWTNode returns a node whose signer has been upgraded to issue JWT-SVIDs.
func newJWTNode(t *testing.T, cluster string) *node {
	n := newNode(t, cluster, time.Hour)
	n.stop()
	var err error
	n.Issuer, err = svid.NewIssuer(svid.Config{
		TrustDomain: cluster + ".mesh", TTL: time.Hour, Store: &svid.EtcdStore{Etcd: n.etcd, Cluster: cluster},
		JWT:  svid.JWTConfig{Store: &svid.EtcdJWTStore{Etcd: n.etcd, Cluster: cluster}, TTL: time.Hour},
		Etcd: n.etcd, Log: n.cfg.Log,
	})
	n.check(err)
	n.check(n.Sync(t.Context()))
	n.start()
	return n
}

func (n *node) fetchJWT(ip, audience string) (*jwtsvid.SVID, error) {
	c := n.client(ip)
	defer c.Close()
	return c.FetchJWTSVID(n.Context(), jwtsvid.Params{Audience: audience})
}

func (n *node) mustFetchJWT(ip, audience string) (s *jwtsvid.SVID) {
	n.Helper()
	n.eventually(func() (err error) { s, err = n.fetchJWT(ip, audience); return err })
	return s
}

// verifyJWT verifies a token both ways: with the bundles, and through the agent.
func (n *node) verifyJWT(token, audience string) (local, remote error) {
	c := n.client("127.0.0.2")
	defer c.Close()
	bundles, local := c.FetchJWTBundles(n.Context())
	if local == nil {
		_, local = jwtsvid.ParseAndValidate(token, bundles, []string{audience})
	}
	_, remote = c.ValidateJWTSVID(n.Context(), token, audience)
	return local, remote
}

func TestJWTSVIDNamesOnlyTheCaller(t *testing.T) {
	t.Parallel()
	n := newJWTNode(t, "east")
	n.addPod("db", "127.0.0.3")
	web := n.mustFetchJWT("127.0.0.2", "vault")
	db := n.mustFetchJWT("127.0.0.3", "vault")
	if web.ID.Path() != "/ns/shop/sa/web" || db.ID.Path() != "/ns/shop/sa/db" {
		t.Errorf("IDs %s and %s", web.ID, db.ID)
	}
	n.check(errors.Join(n.verifyJWT(db.Marshal(), "vault")))
	for subject, want := range map[spiffeid.ID]codes.Code{web.ID: codes.OK, db.ID: codes.PermissionDenied} {
		_, err := n.client("127.0.0.2").FetchJWTSVID(t.Context(), jwtsvid.Params{Audience: "vault", Subject: subject})
		if status.Code(err) != want {
			t.Errorf("web asks for %s: %v", subject, err)
		}
	}
	if issued := n.server.Status().JWTIssued; issued != 2 {
		t.Errorf("%d tokens were signed for two pods and one audience", issued)
	}
	n.removePod("web")
	n.addPod("cart", "127.0.0.2")
	if id := n.mustFetchJWT("127.0.0.2", "vault").ID; id.Path() != "/ns/shop/sa/cart" {
		t.Errorf("the IP's next pod got %s", id)
	}
}

func TestBadJWTRequests(t *testing.T) {
	t.Parallel()
	n := newJWTNode(t, "east")
	good := n.mustFetchJWT("127.0.0.2", "a").Marshal()
	other := n.mustFetchJWT("127.0.0.2", "b").Marshal()
	for name, token := range map[string]string{
		"another audience":  other,
		"another signature": good[:strings.LastIndex(good, ".")] + other[strings.LastIndex(other, "."):],
		"not a token":       "a.b.c",
		"empty":             "",
	} {
		if _, err := n.verifyJWT(token, "a"); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := n.fetchJWT("127.0.0.2", ""); status.Code(err) != codes.InvalidArgument {
		t.Errorf("without an audience: %v", err)
	}
	conn, err := grpc.NewClient(n.cfg.Listen[0].String(), from("127.0.0.2"),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	n.check(err)
	defer conn.Close()
	_, err = workload.NewSpiffeWorkloadAPIClient(conn).FetchJWTSVID(t.Context(),
		&workload.JWTSVIDRequest{Audience: []string{"a"}})
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("without the security header: %v", err)
	}
	// An empty request asks for all secrets.
	err = conn.Invoke(t.Context(), "/envoy.service.secret.v3.SecretDiscoveryService/FetchSecrets",
		&emptypb.Empty{}, &emptypb.Empty{})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("SDS over TCP: %v", err)
	}
}

func TestJWTIssuanceIsLimitedPerPod(t *testing.T) {
	t.Parallel()
	n := newJWTNode(t, "east")
	n.addPod("db", "127.0.0.3")
	n.mustFetchJWT("127.0.0.2", "0")
	c := n.client("127.0.0.2")
	last := 0
	for ; last < 20*podTokenBurst; last++ {
		_, err := c.FetchJWTSVID(t.Context(), jwtsvid.Params{Audience: fmt.Sprint(last + 1)})
		if status.Code(err) == codes.ResourceExhausted {
			break
		}
		n.check(err)
	}
	if last == 20*podTokenBurst {
		t.Fatal("there is no limit")
	}
	_, err := n.fetchJWT("127.0.0.2", fmt.Sprint(last))
	n.check(err) // It is cached.
	n.mustFetchJWT("127.0.0.3", "a")
	n.mustFetchJWT("127.0.0.2", "one more")
	n.server.mu.Lock()
	defer n.server.mu.Unlock()
	for _, p := range n.server.callers.pods {
		if len(p.tokens.cache) > maxTokensPerPod {
			t.Errorf("%d tokens are cached for %s", len(p.tokens.cache), p.Name)
		}
	}
}

func TestOldJWTSVIDIsUsedOnlyInAnOutage(t *testing.T) {
	t.Parallel()
	n := newJWTNode(t, "east")
	n.mustFetchJWT("127.0.0.2", "a")
	age := func() {
		n.server.mu.Lock()
		defer n.server.mu.Unlock()
		for _, p := range n.server.callers.pods {
			for key, cached := range p.tokens.cache {
				old := *cached
				old.fetched = old.fetched.Add(-2 * time.Hour)
				p.tokens.cache[key] = &old
			}
		}
	}
	age()
	n.eventually(func() error {
		if _, err := n.fetchJWT("127.0.0.2", "a"); err != nil || n.server.Status().JWTIssued < 2 {
			return errors.Join(errors.New("a token past its half-life is not replaced"), err)
		}
		return nil
	})
	n.failure.Store(new(errors.New("controller at 192.0.2.1: connection refused")))
	age()
	_, err := n.fetchJWT("127.0.0.2", "a")
	n.check(err)
	if _, err := n.fetchJWT("127.0.0.2", "b"); status.Code(err) != codes.Unavailable ||
		strings.Contains(err.Error(), "192.0.2.1") {
		t.Errorf("a new audience in an outage: %v", err)
	}
	n.failure.Store(new(fmt.Errorf("%w: the pod has finished", svid.ErrDenied)))
	age()
	n.eventually(func() error {
		if _, err := n.fetchJWT("127.0.0.2", "a"); status.Code(err) != codes.PermissionDenied {
			return fmt.Errorf("a denied pod: %v", err)
		}
		return nil
	})
}

func TestPeersJWTSVIDsAreValidUntilDisconnect(t *testing.T) {
	t.Parallel()
	east := newJWTNode(t, "east")
	west := newJWTNode(t, "west")
	token := west.mustFetchJWT("127.0.0.2", "a").Marshal()
	rejected := func() error {
		if local, remote := east.verifyJWT(token, "a"); local == nil || status.Code(remote) != codes.InvalidArgument {
			return fmt.Errorf("west's token: %v; %v", local, remote)
		}
		return nil
	}
	east.eventually(rejected)
	east.setPeers(map[string]kvstore.Store{"west": west.etcd})
	east.eventually(func() error { return errors.Join(east.verifyJWT(token, "a")) })
	east.setPeers(nil)
	east.eventually(rejected)
}

func TestReplacedJWTKeyEmptiesTheCache(t *testing.T) {
	t.Parallel()
	n := newJWTNode(t, "east")
	old := n.mustFetchJWT("127.0.0.2", "a").Marshal()
	n.check(n.etcd.Delete(t.Context(), kvstore.PrivatePrefix+"jwt-signing-keys"))
	n.check(n.Sync(t.Context()))
	n.eventually(func() error {
		if _, err := n.verifyJWT(old, "a"); status.Code(err) != codes.InvalidArgument {
			return fmt.Errorf("the old key's token: %v", err)
		}
		return nil
	})
	n.check(errors.Join(n.verifyJWT(n.mustFetchJWT("127.0.0.2", "a").Marshal(), "a")))
}
