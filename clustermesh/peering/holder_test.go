package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/internal/storehosts"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
)

func TestHoldersConnectWithEachKindOfCluster(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	north := newHolderCluster(t, "north", 3)
	west.mustConnect(east.cluster)
	north.mustConnect(west) // which introduces east
	for _, pair := range [][2]*cluster{
		{east.cluster, west}, {west, east.cluster}, {north.cluster, east.cluster}, {east.cluster, north.cluster},
	} {
		p := pair[0].peer(pair[1].Self.Cluster)
		if p.State != records.Connected || p.Restricted != (pair[1] != west) ||
			(p.Access == records.AccessRead) != (pair[0] != west) {
			t.Errorf("%s has %s as %s, restricted: %t, access: %q",
				pair[0].Self.Cluster, p.Name(), p.State, p.Restricted, p.Access)
		}
	}
	if !reflect.DeepEqual(north.agent.Ring().Keys, east.agent.Ring().Keys) {
		t.Error("north's agent did not adopt the mesh's gossip keys")
	}
	before := east.peer("west").Cert
	must(t, east.agent.Renew(t.Context(), "west"))
	if east.peer("west").Cert == before {
		t.Error("the agent's request did not renew the certificate")
	}
	east.disconnector.notifyTimeout = time.Minute
	if done := mustGet[Disconnected](t)(east.Disconnect(t.Context(), "north", false)); !done.Told ||
		north.state("east") != records.Left {
		t.Errorf("disconnect: %+v, and north has east as %q", done, north.state("east"))
	}
}

// changes are the calls with which a node could admit a cluster, or keep or end access.
func changes(ctx context.Context) map[string]func(*rpc.Link) error {
	request, _, _ := pki.NewRequest()
	only := func(_ any, err error) error { return err }
	return map[string]func(*rpc.Link) error{
		"Invite":    func(l *rpc.Link) error { return only(l.Invite(ctx, &rpc.InviteRequest{Cluster: "south"})) },
		"Introduce": func(l *rpc.Link) error { return only(l.Introduce(ctx, &rpc.IntroduceRequest{To: "south"})) },
		"Renew":     func(l *rpc.Link) error { return only(l.Renew(ctx, &rpc.RenewRequest{Request: request})) },
		"Confirm":   func(l *rpc.Link) error { return only(l.Confirm(ctx, &rpc.ConfirmRequest{})) },
		"Leave":     func(l *rpc.Link) error { return only(l.Leave(ctx, &rpc.LeaveRequest{})) },
		"Restrict": func(l *rpc.Link) error {
			return only(rpc.NewControlClient(l.GRPC).Restrict(ctx, &rpc.RestrictRequest{Request: request}))
		},
		"Keyring": func(l *rpc.Link) error {
			return only(rpc.NewControlClient(l.GRPC).Keyring(ctx, &rpc.KeyringRequest{}))
		},
	}
}

func TestNodeCanOnlyRead(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	east.mustConnect(west)
	record := east.peer("west")
	ctx := t.Context()
	if _, err := east.agent.CreateToken(ctx, tokens.Options{}); !errors.Is(err, castore.ErrNoCAKey) {
		t.Errorf("a node's CreateToken: %v", err)
	}
	mustGet[Report](t)(east.agent.Ask(ctx, record))

	// The best proof that a node can make is with its Hubble server's certificate.
	request, key, _ := pki.NewRequest()
	signed, _, err := east.agent.SignServer(ctx, request, []string{
		nodelink.ServerName("east"), "127.0.0.1", "192.0.2.9", HubbleServerName,
	})
	must(t, err)
	own := mustGet[tls.Certificate](t)(pki.Pair{Cert: signed, Key: key}.TLS())
	if got := own.Leaf; !slices.Equal(got.DNSNames, []string{HubbleServerName}) || len(got.IPAddresses) != 1 {
		t.Errorf("the node got a certificate for %v and %v", got.DNSNames, got.IPAddresses)
	}
	// It has also seen the holder's certificate, but not its key.
	stolen := tls.Certificate{Certificate: [][]byte{east.ServingCert().Raw}, PrivateKey: own.PrivateKey}
	for _, prover := range []*tls.Certificate{nil, &own, &stolen} {
		pin := mustGet[nodelink.Pin](t)(peerclient.PinOf(record))
		pin.ProofCert = prover
		l := mustGet[*rpc.Link](t)(east.agent.network.Reach(ctx, east.agent.network.DialTCP, pin, record.Endpoints))
		for name, call := range changes(ctx) {
			if err := call(l); err == nil || !strings.Contains(err.Error(), "needs the CA key of cluster east") {
				t.Errorf("%s by a node: %v", name, err)
			}
		}
		l.Close()
	}
}

func TestOnlyTheHolderCallsAgents(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	second := east.addNode("node2", "127.0.0.1:0")
	own := mustGet[nodelink.Pin](t)(second.auth.PinOwnNodes())
	l := mustGet[*rpc.Link](t)(second.network.Reach(t.Context(), second.network.DialTCP, own, []string{east.endpoint}))
	defer l.Close()
	wantError(t, rpc.CallLocal(t.Context(), l.Conn, rpc.MethodDescribe, nil, nil), "only for the cluster's CA holder")
}

func TestRevokedNodeIsRejectedInBothClusters(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newHolderCluster(t, "west", 2)
	west.watch(east)
	east.mustConnect(west.cluster)
	second := east.addNode("node2", "127.0.0.1:0")
	ctx := t.Context()
	viaSecond := west.peer("east")
	viaSecond.Endpoints = []string{second.Address.String()}
	discard := func([]byte) error { return nil }
	calls := map[string]func() error{
		"it reads flows": func() error { return second.AskNodeFlows(ctx, east.endpoint, nil, discard) },
		"a node reads its flows": func() error {
			return east.agent.AskNodeFlows(ctx, second.Address.String(), nil, discard)
		},
		"a peer reads its flows": func() error { return west.agent.AskPeerFlows(ctx, viaSecond, nil, discard) },
		"it calls the holder":    func() error { return second.Relocate(ctx, "west") },
	}
	for name, call := range calls {
		testenv.Eventually(t, name, func() bool { return call() == nil })
	}
	must(t, east.Store.Delete(ctx, identity.NodeKey("east", "node2")))
	for name, call := range calls {
		testenv.Eventually(t, "no longer: "+name, func() bool { return call() != nil })
	}
}

func TestReportsDoNotNeedTheHolder(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newHolderCluster(t, "west", 2)
	west.watch(east)
	east.mustConnect(west.cluster)
	east.stopHolder()
	if r := mustGet[Report](t)(west.agent.Ask(t.Context(), west.peer("east"))); r.Node.Node != "node1" ||
		r.State != records.Connected {
		t.Errorf("got %+v", r)
	}
	testenv.Eventually(t, "status reports the holder", func() bool {
		return strings.Contains(strings.Join(east.agent.Problems().Messages(), ""), "is not running")
	})
	east.startHolder()
	if problems := east.agent.Problems(); len(problems) > 0 {
		t.Error(problems)
	}
}

func TestHolderSeesTheClientsAddress(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	north := newCluster(t, "north", 3)
	west.network.Dial = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).DialContext
	wrong := mustGet[tokens.Token](t)(east.CreateToken(t.Context(), tokens.Options{}))
	wrong.Secret[0]++
	var err error
	for range tokens.MaxFailures + 1 {
		_, err = west.connect(wrong.String(), ConnectOptions{})
	}
	wantError(t, err, "too many rejected tokens")
	north.mustConnect(east.cluster) // from the agent's own address
}

func TestCutOff(t *testing.T) {
	// South is behind west, and not connected with east.
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	south := newHolderCluster(t, "south", 3)
	west.mustConnect(east.cluster)
	mustGet[*events](t)(south.connect(west.token(tokens.Options{Isolated: true}), ConnectOptions{}))
	west.storeRing()
	stolen := east.peer("west")
	before := west.peer("east")
	oldKey := east.storedKeys()[0]

	results := mustGet[[]CutOffResult](t)(east.holder.CutOff(t.Context()))
	if len(results) != 2 || !results[0].Done || !results[1].Done {
		t.Fatalf("got %+v", results)
	}
	now := east.peer("west")
	after := west.peer("east")
	if users := west.readers(); slices.Contains(users, stolen.OwnUser()) || !slices.Contains(users, now.OwnUser()) ||
		after.Connection() != before.Connection() {
		t.Errorf("west has the users %v; east had %s and has %s", users, stolen.OwnUser(), now.OwnUser())
	}
	_, err := east.agent.Ask(t.Context(), stolen)
	wantError(t, err, "was replaced")
	mustGet[Report](t)(east.agent.Ask(t.Context(), east.peer("west")))
	keys := east.storedKeys()
	if len(keys) != 1 || slices.Equal(keys[0], oldKey) || !reflect.DeepEqual(west.storedKeys(), keys) ||
		!reflect.DeepEqual(south.agent.Ring().Keys, keys) {
		t.Error("the three clusters do not have one new gossip key")
	}

	// A backup from before has the replaced user.
	must(t, east.Store.Put(t.Context(), records.PeerKey("west"), records.EncodePeer(stolen)))
	testenv.Eventually(t, "the holder gets a working user", func() bool {
		_, err := east.agent.Ask(t.Context(), east.peer("west"))
		return err == nil
	})
}

func TestCutOffIsRetriedUntilThePeerCanTakePart(t *testing.T) {
	shared := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	shared.mustConnect(west)
	west.storeRing()
	west.stop()
	// Stored records may say that the peer could not restrict the certificate.
	must(t, shared.records.Update(t.Context(), shared.peer("west"), func(p *records.Peer) { p.Access = "full" }))
	east := migrate(shared)
	stolen := east.peer("west")
	oldKeys := east.storedKeys()
	for _, r := range mustGet[[]CutOffResult](t)(east.holder.CutOff(t.Context())) {
		if r.Done || !strings.Contains(r.Detail, "cannot be reached") {
			t.Errorf("got %+v", r)
		}
	}
	if !reflect.DeepEqual(east.storedKeys(), oldKeys) {
		t.Error("east changed its gossip keys without west")
	}
	testenv.Eventually(t, "status reports the keys", func() bool {
		return strings.Contains(strings.Join(east.agent.Problems().Messages(), ""), "still knows the gossip keys")
	})

	west.restart()
	testenv.Eventually(t, "the work is finished", func() bool {
		return len(east.agent.Problems()) == 0 && east.peer("west").Exposed.IsZero()
	})
	if p := east.peer("west"); p.Access != records.AccessRead || slices.Contains(west.readers(), stolen.OwnUser()) ||
		!west.peer("east").Restricted {
		t.Errorf("access %q; west's users: %v", p.Access, west.readers())
	}
}

func TestMigrationKeepsTheUser(t *testing.T) {
	shared := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	shared.mustConnect(west)
	users := west.readers()
	east := migrate(shared)
	testenv.Eventually(t, "the connection is converted", func() bool {
		return east.peer("west").Access == records.AccessRead
	})
	if !west.peer("east").Restricted || !slices.Equal(west.readers(), users) {
		t.Errorf("restricted: %t; users %v, before %v", west.peer("east").Restricted, west.readers(), users)
	}
}

func TestNodeCannotRestoreAForgedRecord(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	east.mustConnect(west)
	genuine := east.peer("west")
	forged := genuine
	forged.Authority = string(mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now())).CertPEM())
	restored := func(p records.Peer) bool {
		must(t, east.agent.Restore(ctx, []records.Peer{p}))
		return east.state("west") != ""
	}
	must(t, east.Store.Delete(ctx, records.PeerKey("west")))
	if restored(genuine) {
		t.Fatal("a node brought back a peer that was removed")
	}
	east.stopHolder() // or it would restore what it remembers
	east.losePeer("west")
	east.startHolder()
	if restored(forged) {
		t.Fatal("a node admitted another CA")
	}
	joining := genuine
	joining.State = records.Joining
	joining.Seal = sealOf(east.authority, joining)
	if restored(joining) {
		t.Fatal("a node brought back a join that was never confirmed")
	}
	if !restored(genuine) {
		t.Fatal("a new etcd did not get the record back")
	}
	// A connect can also be rolled back after this side has confirmed it.
	must(t, west.client.SendLeave(ctx, west.peer("east"), true))
	if restored(genuine) {
		t.Error("a node brought back a connect that was rolled back")
	}
}

func TestNodeCannotPoseAsEtcd(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	pair := mustGet[pki.Pair](t)(east.authority.Issue(pki.Request{
		User: records.NodeServerUser, Server: true, Hosts: []string{"127.0.0.2"},
	}, time.Now()))
	listener := mustGet[net.Listener](t)(tls.Listen("tcp", "127.0.0.2:0", &tls.Config{
		Certificates: []tls.Certificate{mustGet[tls.Certificate](t)(pair.TLS())},
	}))
	acceptAll(t, listener, func(conn net.Conn) { _ = conn.(*tls.Conn).Handshake() })
	etcd := east.agentConfig.StoreEndpoints[0]
	node := "https://" + listener.Addr().String()
	stores := east.holder.agents.stores
	if got, err := stores.ServedByEtcd(t.Context(), []string{node, etcd}); !slices.Equal(got, []string{etcd}) {
		t.Errorf("peers are sent to %v: %v", got, err)
	}
	from := net.TCPAddrFromAddrPort(netip.MustParseAddrPort("192.0.2.1:4000"))
	if got := allowedHosts([]string{"192.0.2.1", "192.0.2.2", "etcd.example.com"},
		from); !slices.Equal(got, []string{"192.0.2.1"}) {
		t.Errorf("a node at %s gets a certificate for %v", from, got)
	}
}

func TestBusyEtcdIsNotBlamedOnItsCertificate(t *testing.T) {
	east := newHolderCluster(t, "east", 1)
	etcd := east.agentConfig.StoreEndpoints[:1]
	stores := &storehosts.Checker{CA: east.authority.Cert, Now: time.Now}
	stores.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if deadline, _ := ctx.Deadline(); time.Until(deadline) <= storehosts.ProbeTimeout {
			<-ctx.Done() // too slow for the first attempt
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	if got, err := stores.ServedByEtcd(t.Context(), etcd); !slices.Equal(got, etcd) {
		t.Errorf("peers are sent to %v: %v", got, err)
	}
}
