package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore/etcd"
	"causeway/kvstore/fake"
)

// TestConnectRefused checks the errors for invalid tokens, and that nothing is
// written.
func TestConnectRefused(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	prod := newCluster(t, "prod", 3)
	prod.Mesh = "prod"
	namesake := newCluster(t, "east", 4)
	deleted := west.token(tokens.Options{})
	parsed, err := tokens.Parse(deleted)
	must(t, err)
	must(t, west.DeleteToken(t.Context(), parsed.ID))
	wrong, err := tokens.Parse(west.token(tokens.Options{}))
	must(t, err)
	wrong.Secret[0]++
	elsewhere, err := tokens.Parse(west.token(tokens.Options{}))
	must(t, err)
	elsewhere.Cluster = "north"
	for _, tc := range []struct {
		name, token string
		want        []string
	}{
		{"malformed", "hello", []string{"not a token"}},
		{"cut", deleted[:len(deleted)-3], []string{"truncated or mistyped"}},
		{"of this cluster", east.token(tokens.Options{}), []string{"the token is of this very cluster, east"}},
		{"of another mesh", prod.token(tokens.Options{}), []string{"mesh prod", "this cluster is in mesh causeway"}},
		{"of a namesake", namesake.token(tokens.Options{}), []string{"both clusters are named east"}},
		{"deleted", deleted, []string{"unknown token", "create a new one"}},
		{"with another secret", wrong.String(), []string{"unknown token"}},
		{"of a cluster that is not there", elsewhere.String(), []string{"cluster north cannot be reached", "certificate"}},
	} {
		e, err := east.connect(tc.token, ConnectOptions{})
		if err == nil {
			t.Errorf("%s: accepted\n%s", tc.name, e)
		}
		wantError(t, err, tc.want...)
	}
	for _, c := range []*cluster{east, west, prod, namesake} {
		c.wantEmpty()
	}
	if log := west.logged(); strings.Count(log, "rejected a token") != 2 || !strings.Contains(log, wrong.ID) {
		t.Errorf("refused tokens are logged as\n%s", log)
	}
}

func TestExpiredToken(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	text := west.token(tokens.Options{TTL: time.Minute})
	both := func(ahead time.Duration) {
		west.clock.set(ahead)
		east.clock.set(ahead)
	}
	both(2 * time.Minute)
	e, err := east.connect(text, ConnectOptions{})
	wantError(t, err, "the token expired 1m", "create a new one")
	if !strings.Contains(e.String(), "ago according to this node's clock") {
		t.Errorf("not told beforehand:\n%s", e)
	}
	// The token is valid by the issuer's clock, so the joiner's clock is wrong.
	west.clock.set(0)
	e, err = east.connect(text, ConnectOptions{})
	wantError(t, err, "clock", "behind this node's", "synchronize them, for example with NTP")
	if !strings.Contains(e.String(), "ago according to this node's clock") {
		t.Errorf("not told beforehand:\n%s", e)
	}
	both(0)
	west.wantEmpty()
	if _, err := east.connect(text, ConnectOptions{}); err != nil {
		t.Errorf("once the clocks are right: %v", err)
	}
}

func TestCreateTokenRefuses(t *testing.T) {
	west := newCluster(t, "west", 2)
	for _, ttl := range []time.Duration{time.Second, 25 * time.Hour, -time.Minute} {
		_, err := west.CreateToken(t.Context(), tokens.Options{TTL: ttl})
		wantError(t, err, "must be between 10s and 24h")
	}
	wantError(t, west.DeleteToken(t.Context(), "nothing"), "not a token ID")
	wantError(t, west.DeleteToken(t.Context(), tokens.New().ID), "there is no token")
	west.Endpoints = func() []string { return nil }
	_, err := west.CreateToken(t.Context(), tokens.Options{})
	wantError(t, err, "0 endpoints", "peering.endpoints")
}

// Used and expired tokens are listed for an hour, and their records hold no
// secret.
func TestTokensAreForgotten(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	text := west.token(tokens.Options{})
	if _, err := east.connect(text, ConnectOptions{}); err != nil {
		t.Fatal(err)
	}
	listed, err := west.Tokens(t.Context())
	if err != nil || len(listed) != 1 || listed[0].UsedBy != "east" || listed[0].Node != "node1" {
		t.Fatalf("%+v, %v", listed, err)
	}
	stored, err := west.Store.Get(t.Context(), tokens.Key(listed[0].ID))
	must(t, err)
	token, err := tokens.Parse(text)
	must(t, err)
	if strings.Contains(string(stored.Value), string(records.Encode(token.Secret))) {
		t.Error("the record holds the secret")
	}
	west.clock.set(2 * time.Hour)
	if listed, err := west.Tokens(t.Context()); err != nil || len(listed) != 0 {
		t.Errorf("after two hours: %+v, %v", listed, err)
	}
	west.token(tokens.Options{})
	if entries, err := west.Store.List(t.Context(), tokens.KeyPrefix); err != nil || len(entries) != 1 {
		t.Errorf("%d records are left, %v", len(entries), err)
	}
}

// A server with another CA receives no data.
func TestManInTheMiddle(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	mallory := mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now()))
	pair := mustGet[pki.Pair](t)(mallory.Issue(pki.Request{
		User: "x", Server: true, Hosts: []string{nodelink.ServerName("west")},
	}, time.Now()))
	cert := mustGet[tls.Certificate](t)(pair.TLS())
	cert.Certificate = append(cert.Certificate, mallory.Cert.Raw)
	listener := mustGet[net.Listener](t)(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"},
	}))
	var mu sync.Mutex
	var read int
	var connections int
	acceptAll(t, listener, func(conn net.Conn) {
		n, _ := conn.Read(make([]byte, 1)) // completes the handshake, and counts any application data
		mu.Lock()
		defer mu.Unlock()
		connections++
		read += n
	})
	token, err := tokens.Parse(west.token(tokens.Options{}))
	must(t, err)
	token.Endpoints = []string{listener.Addr().String()}
	e, err := east.connect(token.String(), ConnectOptions{})
	wantError(t, err, "the CA at "+listener.Addr().String()+" has fingerprint "+mallory.Fingerprint().String(),
		"the token specifies "+west.authority.Fingerprint().String(),
		"the connection is intercepted, or cluster west has a new CA; nothing was sent")
	if !strings.Contains(e.String(), "TLS and chain east→west "+listener.Addr().String()+"/tcp failed") {
		t.Errorf("the check is not shown:\n%s", e)
	}
	testenv.Eventually(t, "the connection has ended", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return connections == 1
	})
	if read != 0 {
		t.Error("something was sent to him")
	}
	east.wantEmpty()

	// Another endpoint of the token is the real one.
	token.Endpoints = append(token.Endpoints, west.endpoint)
	if e, err := east.connect(token.String(), ConnectOptions{}); err != nil {
		t.Errorf("%v\n%s", err, e)
	}
	// A chain with west's real CA and a leaf that mallory signed is rejected too.
	forged := tls.Certificate{
		Certificate: [][]byte{cert.Certificate[0], west.authority.Cert.Raw}, PrivateKey: cert.PrivateKey,
	}
	second := mustGet[net.Listener](t)(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{forged}, NextProtos: []string{"h2"},
	}))
	acceptAll(t, second, func(conn net.Conn) { _ = conn.(*tls.Conn).Handshake() })
	p := east.peer("west")
	p.Endpoints = []string{second.Addr().String()}
	if _, err := east.Ask(t.Context(), p); err == nil {
		t.Error("a forged certificate is accepted")
	}
}

// joinRequest runs a connect's preflight, and returns the Join request that would
// follow.
func joinRequest(t testing.TB, joiner *cluster, text string) (*connect, *rpc.JoinRequest) {
	t.Helper()
	token, err := tokens.Parse(text)
	must(t, err)
	c := joiner.newConnect(token)
	must(t, c.preflight(t.Context()))
	t.Cleanup(c.link.Close)
	authority, err := joiner.Authority(t.Context())
	must(t, err)
	cert, err := authority.Sign(c.request, pki.Request{User: pki.PeerUser(token.Cluster)}, time.Now())
	must(t, err)
	request, _, err := pki.NewRequest()
	must(t, err)
	return c, &rpc.JoinRequest{
		Token: c.credential(), Joiner: c.own.Message(), Certificate: cert, Request: request, UsedIds: &rpc.UsedIDs{},
	}
}

func TestReplay(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	c, req := joinRequest(t, east, west.token(tokens.Options{}))
	_, err := c.link.Join(t.Context(), req)
	must(t, err)
	users := west.readers()
	_, err = c.link.Join(t.Context(), req)
	if status.Code(err) != codes.PermissionDenied ||
		!strings.Contains(status.Convert(err).Message(), "the token was already used by cluster east at ") {
		t.Errorf("the same request again: %v", err)
	}
	if !slices.Equal(west.readers(), users) {
		t.Errorf("users are %q, were %q", west.readers(), users)
	}
}

// If two clusters use a token concurrently, one succeeds and the other leaves no
// state.
func TestTwoWithOneToken(t *testing.T) {
	var arrived sync.WaitGroup
	west := newCluster(t, "west", 2, func(c *cluster) {
		administer := c.Administer
		c.Administer = func(ctx context.Context, a *pki.Authority) (peerstore.Administrator, error) {
			arrived.Done()
			arrived.Wait() // until both tokens have been validated
			return administer(ctx, a)
		}
	})
	text := west.token(tokens.Options{})
	results := make(chan error, 2)
	arrived.Add(cap(results))
	for id, name := range []string{"north", "east"} {
		c, req := joinRequest(t, newCluster(t, name, identity.ClusterID(3+id)), text)
		go func() { results <- second(c.link.Join(t.Context(), req)) }()
	}
	accepted := 0
	for range cap(results) {
		if err := <-results; err == nil {
			accepted++
		} else if rpc.ReasonOf(err) != rpc.Refusal_TOKEN {
			t.Errorf("refused with %v", err)
		}
	}
	entries, err := west.Store.List(t.Context(), records.PeersPrefix)
	if err != nil || accepted != 1 || len(entries) != 1 || len(west.readers()) != 1 {
		t.Errorf("%d were accepted, %d records, users %q, %v", accepted, len(entries), west.readers(), err)
	}
}

func TestJoinRefuses(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	text := west.token(tokens.Options{})
	stranger := mustGet[*pki.Authority](t)(pki.NewAuthority("east", time.Now()))
	other, _, err := pki.NewRequest()
	must(t, err)
	c, good := joinRequest(t, east, text)
	sign := func(by *pki.Authority, request []byte, user string) []byte {
		return mustGet[[]byte](t)(by.Sign(request, pki.Request{User: user}, time.Now()))
	}
	for name, tc := range map[string]struct {
		change func(*rpc.JoinRequest)
		want   string
	}{
		"signed by another authority": {func(r *rpc.JoinRequest) {
			r.Certificate = sign(stranger, c.request,
				pki.PeerUser("west"))
		}, "not signed by the accompanying CA"},
		"for another key": {func(r *rpc.JoinRequest) {
			r.Certificate = sign(east.authority, other,
				pki.PeerUser("west"))
		}, "does not match the requested key"},
		"for another user": {func(r *rpc.JoinRequest) {
			r.Certificate = sign(east.authority, c.request,
				pki.PeerUser("north"))
		}, "not a user of cluster west"},
		"no certificate": {func(r *rpc.JoinRequest) { r.Certificate = []byte("x") }, "is invalid"},
		"no request":     {func(r *rpc.JoinRequest) { r.Request = []byte("x") }, "CSR was rejected"},
		"a leaf as the authority": {
			func(r *rpc.JoinRequest) { r.Joiner.Authority = r.Certificate }, "is not a CA certificate",
		},
		"another mesh":     {func(r *rpc.JoinRequest) { r.Joiner.Mesh = "prod" }, "of mesh prod"},
		"no list of IDs":   {func(r *rpc.JoinRequest) { r.UsedIds = nil }, "list of cluster IDs"},
		"another protocol": {func(r *rpc.JoinRequest) { r.Joiner.Protocol = 2 }, "update Causeway in west"},
		"no name":          {func(r *rpc.JoinRequest) { r.Joiner.Cluster.Name = "../x" }, "DNS label"},
		"no endpoints":     {func(r *rpc.JoinRequest) { r.Joiner.Endpoints = nil }, "0 endpoints"},
		"no side":          {func(r *rpc.JoinRequest) { r.Joiner = nil }, "version 0"},
		"no token":         {func(r *rpc.JoinRequest) { r.Token = nil }, "unknown token"},
	} {
		req := &rpc.JoinRequest{
			Token: good.Token, Joiner: c.own.Message(), Certificate: good.Certificate, Request: good.Request,
			UsedIds: good.UsedIds,
		}
		tc.change(req)
		_, err := c.link.Join(t.Context(), req)
		if !strings.Contains(status.Convert(err).Message(), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
	west.wantEmpty()
	_, err = c.link.Join(t.Context(), good)
	must(t, err)
}

// The node that handles Join has not seen the Look, as behind a load balancer.
func TestLookedAtAnotherNode(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	text := west.token(tokens.Options{})
	token, err := tokens.Parse(text)
	must(t, err)
	c := east.newConnect(token)
	defer func() { c.link.Close() }()
	must(t, c.preflight(t.Context()))
	west.api.pending.drop(token.ID)
	must(t, c.join(t.Context()))
	if west.state("east") != records.Joining {
		t.Error("not joined")
	}
}

// A node that has just started has locally generated gossip keys. A cluster that
// adopted them could not gossip with the others.
func TestKeysThatNobodyAgreedOnStay(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	token := west.token(tokens.Options{})
	for _, starting := range []*cluster{west, east} {
		starting.ringAt = 0
		_, err := east.connect(token, ConnectOptions{})
		wantError(t, err, "has not read the cluster's gossip keys from etcd yet")
		starting.ringAt = 1
	}
	east.wantEmpty()
	west.wantEmpty()
	if _, err := east.connect(token, ConnectOptions{}); err != nil {
		t.Errorf("both agree now, and the token was not used: %v", err)
	}
}

func TestConflictsAreToldBeforeAnythingIsWritten(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	info := peeringtest.Cluster("east", 1)
	info.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("fd01::/56")}
	east.Cluster = func() identity.ClusterInfo { return info }
	east.Requires = []string{"a"}
	west.Requires = []string{"b"}
	e, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "pods of cluster east have IPv6 addresses only", "cluster west lacks a", "cluster east lacks b")
	var conflict *ConflictError
	if !errors.As(err, &conflict) || len(conflict.Conflicts) != 3 {
		t.Errorf("conflicts are %#v\n%s", conflict, e)
	}
	east.wantEmpty()
	west.wantEmpty()
}

// Preflight checks etcd in both directions, before there is anything to roll back.
func TestStoreMustBeReachable(t *testing.T) {
	closed := "https://" + port.Reserve(t)
	down := func(c *cluster) { c.StoreEndpoints = []string{closed} }
	oneDown := func(c *cluster) { c.StoreEndpoints = append([]string{closed}, c.StoreEndpoints...) }
	up := func(*cluster) {}
	for _, tc := range []struct {
		west, east func(*cluster)
		want       string // of the error
	}{
		{down, up, "west's etcd cannot be reached: TCP to "},
		{up, down, "cluster west cannot reach this cluster's etcd: TCP to "}, {oneDown, oneDown, ""},
	} {
		west := newCluster(t, "west", 2, tc.west)
		east := newCluster(t, "east", 1, tc.east)
		e, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
		if tc.want == "" {
			if err != nil {
				t.Errorf("one endpoint of several is enough: %v\n%s", err, e)
			}
			continue
		}
		wantError(t, err, tc.want, "nothing is listening")
		if text := e.String(); !strings.Contains(text, "/tcp failed") ||
			!regexp.MustCompile("TLS and chain .* skipped").MatchString(text) {
			t.Errorf("no check has failed, or none was skipped, in\n%s", text)
		}
		east.wantEmpty()
		west.wantEmpty()
	}
}

func TestOwnStoreAway(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	text := west.token(tokens.Options{})
	west.Store.(*fake.Memory).Disconnect()
	_, err := east.connect(text, ConnectOptions{})
	wantError(t, err, "cluster west is not responding: its etcd is unavailable; try again")
	west.Store.(*fake.Memory).Reconnect()
	east.Store.(*fake.Memory).Disconnect()
	_, err = east.connect(text, ConnectOptions{})
	wantError(t, err, "local etcd")
	east.Store.(*fake.Memory).Reconnect()
	if _, err := east.connect(text, ConnectOptions{}); err != nil {
		t.Fatal(err)
	}
}

func TestAskWithoutAPeer(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	east.mustConnect(west)
	record := east.peer("west")

	// The peer responds at an address that its record lacks.
	gone := record
	gone.Endpoints = []string{port.Reserve(t)}
	east.Known = func(string) []string { return []string{west.endpoint} }
	_, err := east.Ask(t.Context(), gone)
	must(t, err)

	east.Known = nil
	_, err = east.Ask(t.Context(), gone)
	wantError(t, err, "cluster west cannot be reached", "connection refused")

	var checks []peercheck.Check
	must(t, east.AskChecks(t.Context(), record, func(c peercheck.Check) { checks = append(checks, c) }))
	if len(checks) != 1 || checks[0].From != "west" || checks[0].To != "east" {
		t.Errorf("checks %+v", checks)
	}
	west.setVerify(func(context.Context, records.Peer) error { return errors.New("no\x1b[31m echo") })
	err = east.AskChecks(t.Context(), record, func(peercheck.Check) {})
	wantError(t, err, "as seen from cluster west: no [31m echo")
}

// An endpoint may be a DNS name, and a failure to resolve it is reported as such.
func TestNamesAreResolved(t *testing.T) {
	west := newCluster(t, "west", 2)
	east := newCluster(t, "east", 1)
	_, port, err := net.SplitHostPort(west.endpoint)
	must(t, err)
	token, err := tokens.Parse(west.token(tokens.Options{}))
	must(t, err)
	token.Endpoints = []string{"no-such-host.invalid:7958", "localhost:" + port}
	e, err := east.connect(token.String(), ConnectOptions{})
	if err != nil {
		t.Fatalf("%v\n%s", err, e)
	}
	for _, line := range []string{
		"name resolution east→west no-such-host.invalid:7958/tcp failed", "the name does not resolve",
		"TCP east→west no-such-host.invalid:7958/tcp skipped",
		"name resolution east→west localhost:" + port + "/tcp ok",
	} {
		if !strings.Contains(e.String(), line) {
			t.Errorf("no %q in\n%s", line, e)
		}
	}
}

// The joiner gets the reason, whichever side has the unsafe etcd.
func TestUnsafeStoreLetsNobodyIn(t *testing.T) {
	unsafe := func(c *cluster) { c.noAdmin = fmt.Errorf("https://store: %w: update it", etcd.ErrUnsafe) }
	west := newCluster(t, "west", 2, unsafe)
	east := newCluster(t, "east", 1)
	_, err := east.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "until its etcd is upgraded", "https://store", "update it")
	_, err = west.connect(east.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "local etcd", "https://store", "update it")
	east.wantEmpty()
	west.wantEmpty()
}
