package peers

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore/fake"
)

// fakeAgent records the calls that Peers makes to the links and to gossip.
type fakeAgent struct {
	Links // only Open and Close are implemented

	mu     sync.Mutex
	open   []string // clusters with an open link
	gossip []string // gossip's peers
}

func (a *fakeAgent) Open(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open = append(a.open, cluster)
}

func (a *fakeAgent) Close(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open = slices.DeleteFunc(a.open, func(c string) bool { return c == cluster })
}

func (a *fakeAgent) SetPeers(clusters []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gossip = clusters
}

func (a *fakeAgent) Overview() gossip.Overview { return gossip.Overview{} }

func (a *fakeAgent) Probe(context.Context, netip.AddrPort) (time.Duration, error) { return 0, nil }

func (a *fakeAgent) knows(cluster string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Contains(a.open, cluster) && slices.Contains(a.gossip, cluster)
}

// unresponsiveStore returns the address of a listener that never responds.
func unresponsiveStore(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func peerRecord(t *testing.T, store string) records.Peer {
	now := time.Now()
	authority, err := pki.NewAuthority("west", now)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := authority.Issue(pki.Request{User: pki.PeerUser("east")}, now)
	if err != nil {
		t.Fatal(err)
	}
	return records.Peer{
		Cluster: identity.ClusterInfo{
			Name: "west", ID: 2, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.128.0/18")}, Version: "1",
		},
		State: records.Connected, Since: now, StoreEndpoints: []string{"https://" + store}, Endpoints: []string{store},
		Authority: string(authority.CertPEM()), Cert: string(pair.Cert), Key: string(pair.Key),
		User: pki.PeerUser("west"), UserExpires: now.Add(time.Hour),
	}
}

// A record is enough to watch a peer, even after a restart while the local etcd
// is unavailable. Deleting the record removes all of the peer's state.
func TestPeersAreFollowedAsTheRecordsHaveThem(t *testing.T) {
	own := fake.NewMemory()
	tables := tabletest.New(t)
	dir := filepath.Join(t.TempDir(), "peers")
	start := func(ctx context.Context) (*Peers, *fakeAgent, chan error) {
		agent := &fakeAgent{}
		refusals := table.NewRefusals()
		claims := clustermesh.NewClaims(identity.ClusterInfo{Name: "east", ID: 1})
		log := slog.New(slog.DiscardHandler)
		p := New(ctx, Config{
			Self:     identity.NodeName{Cluster: "east", Node: "node1"},
			Channels: NewChannels(&Channel{Cluster: "east", ID: 1, Local: true, Store: own}),
			Tables:   tables, Refusals: refusals, Claims: claims, Dir: dir, Quota: 1000, Changed: func() {},
			Aliased: func([]int) {},
			Follow: func(_ context.Context, c *Channel) *clustermesh.Follower {
				return clustermesh.NewFollower(clustermesh.FollowerConfig{
					Cluster: c.Cluster, ID: c.ID, Self: identity.NodeName{Cluster: "east", Node: "node1"},
					Store: c.Store, Tables: tables,
					Refusals: refusals, Claims: claims, Synced: func() {}, Changed: func() {}, Log: log,
				})
			},
			Gossip: agent, Links: agent, Now: time.Now, Log: log,
		})
		if err := p.Restore(); err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- p.Run(ctx) }()
		return p, agent, done
	}

	ctx, stop := context.WithCancel(t.Context())
	_, agent, done := start(ctx)
	if err := own.Put(ctx, records.PeerKey("west"),
		records.EncodePeer(peerRecord(t, unresponsiveStore(t)))); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, tables, tables.Peers, "west is a peer", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Peers) == "west"
	})
	tabletest.Eventually(t, "links and gossip know it", func() bool { return agent.knows("west") })
	if key, err := os.Stat(filepath.Join(dir, "west", peerKeyFile)); err != nil || key.Mode().Perm() != 0o600 {
		t.Errorf("the key for its store is not kept for root alone: %v (%v)", key, err)
	}
	stop()
	if err := <-done; err != nil {
		t.Fatal(err)
	}

	own.Disconnect()
	ctx, stop = context.WithCancel(t.Context())
	defer stop()
	p, agent, done := start(ctx)
	if !agent.knows("west") {
		t.Error("after a restart without its store the node does not follow whom it followed before")
	}
	if status := p.cfg.Channels.Names(); strings.Join(status, " ") != "west" {
		t.Errorf("it follows %q", status)
	}
	own.Reconnect()
	if err := own.Delete(ctx, records.PeerKey("west")); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, tables, tables.Peers, "nobody is a peer", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Peers) == ""
	})
	tabletest.Eventually(t, "nothing of it is kept", func() bool {
		_, err := os.Stat(filepath.Join(dir, "west"))
		return os.IsNotExist(err) && !agent.knows("west")
	})
	stop()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

func TestProblemOfAPeerThatCannotBeWatchedEnds(t *testing.T) {
	own := fake.NewMemory()
	agent := &fakeAgent{}
	refusals := table.NewRefusals()
	defer own.Close()
	blocked := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(blocked, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	p := New(t.Context(), Config{
		Channels: NewChannels(&Channel{Cluster: "east", ID: 1, Local: true, Store: own}), Refusals: refusals,
		Dir: blocked, Changed: func() {}, Aliased: func([]int) {}, Gossip: agent, Log: slog.New(slog.DiscardHandler),
	})
	p.apply(records.Peers{List: []records.Peer{peerRecord(t, "127.0.0.1:1")}})
	if len(refusals.List()) != 1 || p.again == nil {
		t.Errorf("problems %v; retried: %t", refusals.List(), p.again != nil)
	}
	p.apply(records.Peers{})
	if len(refusals.List()) != 0 || p.again != nil {
		t.Errorf("after the disconnect: problems %v; retried: %t", refusals.List(), p.again != nil)
	}
}
