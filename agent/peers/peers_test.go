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
	"causeway/clustermesh/peering"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/identity/pki"
	"causeway/kvstore"
)

// around is what Peers tells the rest of the agent.
type around struct {
	Links // which are opened and closed, and not asked

	mu     sync.Mutex
	open   []string // links
	gossip []string // peers of gossip
}

func (a *around) Open(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open = append(a.open, cluster)
}

func (a *around) Close(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open = slices.DeleteFunc(a.open, func(c string) bool { return c == cluster })
}

func (a *around) SetPeers(clusters []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.gossip = clusters
}

func (a *around) Overview() gossip.Overview { return gossip.Overview{} }

func (a *around) Probe(context.Context, netip.AddrPort) (time.Duration, error) { return 0, nil }

func (a *around) knows(cluster string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Contains(a.open, cluster) && slices.Contains(a.gossip, cluster)
}

// silentStore listens where nobody answers: a store that is away.
func silentStore(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func peerRecord(t *testing.T, store string) peering.Peer {
	now := time.Now()
	authority, err := pki.NewAuthority("west", now)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := authority.Issue(pki.Request{User: pki.PeerUser("east")}, now)
	if err != nil {
		t.Fatal(err)
	}
	return peering.Peer{
		Cluster: identity.ClusterInfo{
			Name: "west", ID: 2, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.128.0/18")}, Version: "1",
		},
		State: peering.Connected, Since: now, StoreEndpoints: []string{"https://" + store}, Endpoints: []string{store},
		Authority: string(authority.CertPEM()), Cert: string(pair.Cert), Key: string(pair.Key), User: pki.PeerUser("west"), UserExpires: now.Add(time.Hour),
	}
}

// TestPeersAreFollowedAsTheRecordsHaveThem: a record is enough, also while the
// own store is away after a restart; and without it nothing of the peer stays.
func TestPeersAreFollowedAsTheRecordsHaveThem(t *testing.T) {
	own, tables, dir := kvstore.NewMemory(), tabletest.New(t), filepath.Join(t.TempDir(), "peers")
	start := func(ctx context.Context) (*Peers, *around, chan error) {
		world, refusals, claims := &around{}, table.NewRefusals(), clustermesh.NewClaims(identity.ClusterInfo{Name: "east", ID: 1})
		log := slog.New(slog.DiscardHandler)
		p := New(ctx, Config{
			Self: identity.NodeName{Cluster: "east", Node: "node1"}, Channels: NewChannels(&Channel{Cluster: "east", ID: 1, Local: true, Store: own}),
			Tables: tables, Refusals: refusals, Claims: claims, Dir: dir, Quota: 1000, Changed: func() {}, Aliased: func([]int) {},
			Follow: func(_ context.Context, c *Channel) *clustermesh.Follower {
				return clustermesh.NewFollower(clustermesh.FollowerConfig{
					Cluster: c.Cluster, ID: c.ID, Self: identity.NodeName{Cluster: "east", Node: "node1"}, Store: c.Store, Tables: tables,
					Refusals: refusals, Claims: claims, Synced: func() {}, Changed: func() {}, Log: log,
				})
			},
			Gossip: world, Links: world, Now: time.Now, Log: log,
		})
		if err := p.Restore(); err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- p.Run(ctx) }()
		return p, world, done
	}

	ctx, stop := context.WithCancel(t.Context())
	_, world, done := start(ctx)
	if err := own.Put(ctx, peering.PeerKey("west"), peering.EncodePeer(peerRecord(t, silentStore(t)))); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, tables, tables.Peers, "west is a peer", func(txn statedb.ReadTxn) bool { return tabletest.Keys(txn, tables.Peers) == "west" })
	tabletest.Eventually(t, "links and gossip know it", func() bool { return world.knows("west") })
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
	p, world, done := start(ctx)
	if !world.knows("west") {
		t.Error("after a restart without its store the node does not follow whom it followed before")
	}
	if shown := p.cfg.Channels.Names(); strings.Join(shown, " ") != "west" {
		t.Errorf("it follows %q", shown)
	}
	own.Reconnect()
	if err := own.Delete(ctx, peering.PeerKey("west")); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, tables, tables.Peers, "nobody is a peer", func(txn statedb.ReadTxn) bool { return tabletest.Keys(txn, tables.Peers) == "" })
	tabletest.Eventually(t, "nothing of it is kept", func() bool {
		_, err := os.Stat(filepath.Join(dir, "west"))
		return os.IsNotExist(err) && !world.knows("west")
	})
	stop()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}
