package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
)

const testSecret = "7Qm2xV9kLp4sWd8fHj3nRb6tYc1gZa5e"

// declarations stands in for the API server.
type declarations struct {
	mu  sync.Mutex
	all map[string]declaration.Declaration
	// epoch and epochStart are as in Origin.
	epoch      string
	epochStart time.Time
}

func (s *declarations) Lookup(_ context.Context, peer string) (declaration.Declaration, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	d, found := s.all[peer]
	return d, found
}

func (s *declarations) Deleted(ctx context.Context, peer string) bool {
	_, found := s.Lookup(ctx, peer)
	return !found
}

// declaring is a cluster with a Reconciler.
type declaring struct {
	*holderCluster
	reconciler *Reconciler
	standings  map[string]declaration.Standing
}

func newDeclaring(t *testing.T, name string, id identity.ClusterID, options ...func(*cluster)) *declaring {
	options = append(options, func(c *cluster) { c.Report = func(string) Report { return Report{} } })
	g := migrate(newCluster(t, name, id, options...))
	g.disconnector.notifyTimeout = time.Minute
	return &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)}
}

func (c *declaring) declare(peer, secret string, endpoints ...string) {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	if c.declared.all == nil {
		c.declared.all = map[string]declaration.Declaration{}
	}
	c.declared.all[peer] = declaration.Declaration{
		Peer: peer, Secret: []byte(secret), Endpoints: endpoints, Version: strings.Join(endpoints, ","),
	}
}

func (c *declaring) undeclare(peer string) {
	c.declared.mu.Lock()
	defer c.declared.mu.Unlock()
	delete(c.declared.all, peer)
}

func declareBoth(a, b *declaring) {
	a.declare(b.Self.Cluster, testSecret, b.endpoint)
	b.declare(a.Self.Cluster, testSecret, a.endpoint)
}

// round reconciles once, without backoff.
func (c *declaring) round() {
	for _, t := range c.reconciler.tracked {
		t.next = time.Time{}
	}
	c.standings = map[string]declaration.Standing{}
	c.reconciler.Reconcile(c.t.Context(), slices.Collect(maps.Values(c.declared.all)),
		func(peer string, s declaration.Standing) {
			c.standings[peer] = s
		})
}

func (c *declaring) want(peer, reason, text string) {
	c.t.Helper()
	c.round()
	if c.standings[peer].Reason != reason || !strings.Contains(c.standings[peer].Message, text) {
		c.t.Errorf("%s has %s as %+v, want %s with %q", c.Self.Cluster, peer, c.standings[peer], reason, text)
	}
}

// converge runs the clusters' rounds concurrently until all peers are connected.
func converge(t *testing.T, clusters ...*declaring) {
	t.Helper()
	var pending []string
	for range 30 {
		var rounds sync.WaitGroup
		for _, c := range clusters {
			rounds.Go(c.round)
		}
		rounds.Wait()
		pending = nil
		for _, c := range clusters {
			for _, s := range c.standings {
				if s.Reason != declaration.ReasonConnected {
					pending = append(pending, c.Self.Cluster+": "+s.Reason+": "+s.Message)
				}
			}
		}
		if len(pending) == 0 {
			return
		}
	}
	t.Fatalf("not connected:\n%s", strings.Join(pending, "\n"))
}

func TestDeclaredPeersConnectAndDisconnect(t *testing.T) {
	for _, order := range [][2]string{{"east", "west"}, {"west", "east"}} {
		a := newDeclaring(t, order[0], 1)
		b := newDeclaring(t, order[1], 2)
		_, at, _ := net.SplitHostPort(b.endpoint)
		a.declare(order[1], testSecret, port.Reserve(t), "localhost:"+at)
		a.want(order[1], declaration.ReasonWaitingForPeer, "no Peering named "+order[0])
		b.declare(order[0], testSecret, a.endpoint)
		converge(t, a, b)
		if id := a.standings[order[1]].PeerID; id != 2 {
			t.Errorf("the peer's ID is %d", id)
		}

		_, err := a.Disconnect(t.Context(), order[1], false)
		wantError(t, err, "kubectl delete peering "+order[1])
		mustGet[Disconnected](t)(a.Disconnect(t.Context(), order[1], true))
		converge(t, a, b)

		// The Peering is deleted while no controller runs.
		a.undeclare(order[1])
		a.reconciler = NewReconciler(a.holder)
		a.round()
		b.want(order[0], declaration.ReasonPeerDisconnected, "create the Peering")
		if users := slices.Concat(a.readers(), b.readers()); len(users) > 0 || a.state(order[1]) != "" {
			t.Errorf("after the deletion there are the users %v, and the peer is %q", users, a.state(order[1]))
		}
		declareBoth(a, b)
		converge(t, a, b)
		if log := a.logged() + b.logged(); strings.Contains(log, testSecret) || strings.Contains(log, tokens.Prefix) {
			t.Errorf("a secret is in the log:\n%s", log)
		}
	}
}

func TestClustersThatStartTogetherFormOneMesh(t *testing.T) {
	var all []*declaring
	for i, name := range []string{"north", "east", "south", "west"} {
		c := newDeclaring(t, name, identity.ClusterID(i+1))
		for _, other := range all {
			declareBoth(c, other)
		}
		all = append(all, c)
	}
	converge(t, all...)
	for _, c := range all {
		if !reflect.DeepEqual(c.agent.Ring().Keys, all[0].agent.Ring().Keys) {
			t.Errorf("%s has other gossip keys", c.Self.Cluster)
		}
	}
}

func TestDeclarationAdoptsAPeerAndJoinsItsMesh(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	north := newDeclaring(t, "north", 3)
	west.mustConnect(north.cluster)
	user := west.peer("north").User
	west.declare("north", testSecret, north.endpoint)
	declareBoth(east, west) // By name alone, west would join east.
	converge(t, east, west)
	if west.peer("north").User != user || east.state("north") != "" {
		t.Errorf("west has reconnected north, or east has it as %q", east.state("north"))
	}
	north.stopHolder()
	west.want("north", declaration.ReasonPeerUnreachable, "troubleshoot north")
	west.undeclare("north")
	west.round()
	if west.state("north") != "" || west.state("east") != records.Connected {
		t.Errorf("west has north as %q and east as %q", west.state("north"), west.state("east"))
	}
}

func TestStandingsSayWhatToFix(t *testing.T) {
	needy := func(c *cluster) { c.Requires = []string{"telepathy"} }
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2, needy)
	shared := newCluster(t, "shared", 3)
	for _, c := range []struct{ peer, secret, endpoint, reason, text string }{
		{"east", testSecret, west.endpoint, declaration.ReasonInvalidSpec, "is this cluster"},
		{"west", testSecret, "host:0", declaration.ReasonInvalidSpec, "port"},
		{"west", testSecret[1:], west.endpoint, declaration.ReasonSecretTooWeak, "32"},
		{"west", strings.Repeat("ab", 20), west.endpoint, declaration.ReasonSecretTooWeak, "random"},
		{"west", testSecret, port.Reserve(t), declaration.ReasonPeerUnreachable, "refused"},
		{"north", testSecret, west.endpoint, declaration.ReasonPeerUnreachable, "west"},
		{"shared", testSecret, shared.endpoint, declaration.ReasonPeerTooOld, "per-node credentials"},
	} {
		east.declare(c.peer, c.secret, c.endpoint)
		east.want(c.peer, c.reason, c.text)
		east.undeclare(c.peer)
	}
	declareBoth(east, west)
	west.want("east", declaration.ReasonConflict, "lacks telepathy")
	west.declared.mu.Lock()
	west.declared.all["east"] = declaration.Declaration{
		Peer: "east", Endpoints: []string{east.endpoint}, SecretErr: errors.New("no Secret"),
	}
	west.declared.mu.Unlock()
	west.want("east", declaration.ReasonSecretMissing, "no Secret")
	east.want("west", declaration.ReasonWaitingForPeer, "not accepted")

	west.declare("east", testSecret+"x", east.endpoint)
	for range tokens.MaxFailures {
		east.want("west", declaration.ReasonSecretMismatch, "same secret")
	}
	west.declare("east", testSecret, east.endpoint)
	east.want("west", declaration.ReasonSecretMismatch, "") // The address is rate-limited.
	west.clock.set(tokens.FailureWindow + time.Second)
	east.want("west", declaration.ReasonWaitingForPeer, "to join")
	if tokens := mustGet[[]tokens.Record](t)(west.Tokens(t.Context())); len(tokens)+len(west.readers()) > 0 {
		t.Errorf("west has the tokens %v and the users %v", tokens, west.readers())
	}
}

// impostor has a CA of its own, and claims to be a cluster.
func impostor(t *testing.T, name string) (*tls.Config, net.Listener) {
	listener := mustGet[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	return mustGet[*tls.Config](t)(newCluster(t, name, 9).awaitServerTLS()), listener
}

func (c *cluster) awaitServerTLS() (config *tls.Config, err error) {
	testenv.Eventually(c.t, "a server certificate",
		func() bool { config, err = c.key().ServerTLS(nil); return err == nil })
	return config, err
}

func TestProofIsUselessToAnInterceptor(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	declareBoth(east, west)
	// It even has east's certificate, so only the TLS channel differs.
	listener := tls.NewListener(mustGet[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0")),
		mustGet[*tls.Config](t)(east.key().ServerTLS(nil)))
	acceptAll(t, listener, func(client net.Conn) {
		server, err := tls.Dial("tcp", east.endpoint, nodelink.Pin{Cluster: "east", AnyCA: true}.TLS("", time.Now))
		if err != nil {
			return
		}
		var copying sync.WaitGroup
		copying.Go(func() { _, _ = io.Copy(client, server) })
		_, _ = io.Copy(server, client)
		server.Close()
		copying.Wait()
	})
	west.declare("east", testSecret, listener.Addr().String())
	west.want("east", declaration.ReasonSecretMismatch, "intercepted")
}

// reflector answers with the caller's own proof.
type reflector struct{ rpc.UnimplementedPairingServer }

func (reflector) Pair(req *rpc.PairRequest, stream grpc.ServerStreamingServer[rpc.PairResponse]) error {
	return stream.Send(&rpc.PairResponse{Proof: req.GetProof(), Rank: rankHasPeers})
}

func TestServerMustProveTheSecret(t *testing.T) {
	config, listener := impostor(t, "east")
	g := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)))
	rpc.RegisterPairingServer(g, reflector{})
	go func() { _ = g.Serve(listener) }()
	defer g.Stop()
	west := newDeclaring(t, "west", 2)
	west.declare("east", testSecret, listener.Addr().String())
	west.want("east", declaration.ReasonSecretMismatch, "")
}

func TestPairingTokenIsForOneCA(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	twin := newCluster(t, "west", 3)
	declareBoth(east, west)
	must(t, west.holder.pair(t.Context(), west.declared.all["east"], true, func(resp *rpc.PairResponse) error {
		_, err := twin.connect(resp.GetToken(), ConnectOptions{})
		wantError(t, err, "another CA")
		token := mustGet[tokens.Token](t)(tokens.Parse(resp.GetToken()))
		if token.Authority != pki.FingerprintOf(east.authority.Cert) {
			t.Error("the token does not pin east's CA")
		}
		return nil
	}))
}
