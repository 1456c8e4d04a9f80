package peering

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// importing limits imports, which needs no etcd with a filter.
func importing(t testing.TB, names ...string) scope.Scope {
	return scope.Scope{Import: exporting(t, names...).Export}
}

func (c *cluster) wantScope(peer string, want scope.Scope) {
	c.t.Helper()
	if got := c.peer(peer).Scope; got != want {
		c.t.Errorf("the scope of %s is %q, want %q", peer, got, want)
	}
}

func (c *cluster) mustDisconnect(peer string) {
	c.t.Helper()
	must(c.t, second(c.Disconnect(c.t.Context(), peer, false)))
}

// part ends a connection in both clusters.
func (c *cluster) part(other *cluster) {
	c.t.Helper()
	c.mustDisconnect(other.Self.Cluster)
	other.mustDisconnect(c.Self.Cluster)
}

// losePeer leaves etcd as a loss of its data does, as far as one peer is concerned.
func (c *cluster) losePeer(peer string) {
	ctx := c.t.Context()
	from := mustGet[peerstore.Snapshot](c.t)(c.records.Read(ctx, peer))
	if from.Record != nil {
		must(c.t, c.records.Revoke(ctx, from.Record.User))
	}
	must(c.t, c.Store.Txn(ctx, nil, []kvstore.Op{
		{Kind: kvstore.OpDelete, Key: records.PeerKey(peer)}, {Kind: kvstore.OpDelete, Key: peerstore.IntentPrefix + peer},
		{Kind: kvstore.OpPut, Key: peerstore.NewStoreKey, Value: []byte("{}")},
	}))
}

func (c *cluster) backUp(peer string) peerstore.Backup {
	intents, err := c.Decisions.BackupIntents(c.t.Context())
	must(c.t, err)
	return peerstore.Backup{Records: []records.Peer{c.peer(peer)}, Intents: intents, Overwrite: true}
}

func (c *cluster) restoreBackup(b peerstore.Backup, note string) {
	c.t.Helper()
	done := mustGet[peerstore.Restored](c.t)(c.Decisions.RestorePeers(c.t.Context(), b))
	must(c.t, c.FinishRestore(c.t.Context()))
	if !strings.Contains(strings.Join(done.Notes, "\n"), note) {
		c.t.Errorf("restore says %q, want %q", done.Notes, note)
	}
}

func TestReconnectKeepsLimits(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"issuer", "joiner"} {
		t.Run(role, func(t *testing.T) {
			east := newCluster(t, "east", 1)
			west := newCluster(t, "west", 2)
			connect := func(s scope.Scope, widen bool) error {
				if role == "joiner" {
					return second(east.connect(west.token(tokens.Options{}), ConnectOptions{Scope: s, Widen: widen}))
				}
				return second(west.connect(east.token(tokens.Options{Scope: s, Widen: widen}), ConnectOptions{}))
			}
			must(t, connect(importing(t, "a"), false))
			must(t, east.SetRelay(t.Context(), "west", false))
			east.part(west)
			wantError(t, connect(importing(t, "a", "b"), false), peerstore.WidenFlag)

			west.setVerify(func(context.Context, records.Peer) error { return errSilent })
			wantError(t, connect(scope.Scope{}, true), errSilent.Error())
			west.setVerify(nil)
			must(t, connect(scope.Scope{}, false))
			east.wantScope("west", importing(t, "a"))

			east.part(west)
			must(t, connect(scope.Scope{}, true))
			east.wantScope("west", scope.Scope{})
			if p := east.peer("west"); p.Relays(true) {
				t.Error("reconnecting has lifted hub deny")
			}
		})
	}
}

func TestDisconnectHoldsUntilLifted(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	north := newCluster(t, "north", 3)
	north.mustConnect(east)
	west.mustConnect(east)
	spare := east.token(tokens.Options{})
	wantError(t, second(east.Decisions.Forget(t.Context(), "west")), "still a peer")
	east.part(west)
	wantError(t, second(west.connect(spare, ConnectOptions{})), "since it created the token")

	rejoin := func(o ConnectOptions, want records.State, text string) {
		t.Helper()
		west.part(north)
		e, err := west.connect(north.token(tokens.Options{}), o)
		if err != nil || east.state("west") != want || !strings.Contains(e.String(), text) {
			t.Fatalf("west is %q in east, want %q and %q: %v\n%s", east.state("west"), want, text, err, e)
		}
	}
	rejoin(ConnectOptions{Widen: true}, "", "peers forget west in east")
	must(t, second(east.Decisions.Forget(t.Context(), "west")))
	rejoin(ConnectOptions{}, "", "peers forget east in west")
	rejoin(ConnectOptions{Widen: true}, records.Connected, "connected with east")
}

func TestOldBackupWidensOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"current", "without intents"} {
		t.Run(release, func(t *testing.T) {
			east := newCluster(t, "east", 1)
			west := newCluster(t, "west", 2)
			west.mustConnect(east)
			old := east.backUp("west")
			if release != "current" {
				old.Intents = nil
			}
			must(t, east.SetScope(t.Context(), "west", importing(t, "a")))
			east.restoreBackup(old, "import from a to all")
			east.wantScope("west", importing(t, "a"))

			must(t, second(east.Disconnect(t.Context(), "west", true)))
			east.restoreBackup(old, "from disconnected to connected")
			if east.state("west") != "" || len(east.readers()) > 0 {
				t.Fatalf("west is back, with the users %v", east.readers())
			}
			old.Widen = true
			east.restoreBackup(old, "widened the access of west")
			east.wantScope("west", scope.Scope{})
			must(t, second(west.Ask(t.Context(), west.peer("east"))))
		})
	}
}

func TestOldBackupDoesNotReadmitAPeersRevokedNode(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newHolderCluster(t, "west", 2)
	west.mustConnect(east)
	old := east.backUp("west")
	stolen := east.peer("west").User
	must(t, second(west.holder.CutOff(t.Context())))
	east.restoreBackup(old, "")
	if users := east.readers(); len(users) != 1 || slices.Contains(users, stolen) {
		t.Errorf("the users are %v, and the revoked node has %s", users, stolen)
	}
}

func TestPeerThatTheBackupLacksIsNamed(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	west.mustConnect(east)
	ask := func() error { return second(west.Ask(t.Context(), west.peer("east"))) }
	east.losePeer("west")
	wantError(t, ask(), "its etcd is new")
	east.restoreBackup(peerstore.Backup{}, "lacks the current connection with west")
	wantError(t, ask(), "no restored backup had it")
	east.watchAccess(nil)
	testenv.Eventually(t, "status names west", func() bool { return len(east.Decisions.Problems()) == 1 })

	east.mustDisconnect("west")
	if err := ask(); !errors.Is(err, records.ErrLeft) {
		t.Errorf("after the disconnect: %v", err)
	}
	testenv.Eventually(t, "status is ok", func() bool { return len(east.Decisions.Problems()) == 0 })
	testenv.Eventually(t, "west is a former peer", func() bool { return len(east.Decisions.FormerPeers()) == 1 })
	east.mustConnect(west)
	testenv.Eventually(t, "west is a peer again", func() bool { return len(east.Decisions.FormerPeers()) == 0 })
}

// watchAccess runs WatchAccess like an agent, and returns its first list.
func (c *cluster) watchAccess(saved []byte, applied ...records.Peer) []records.Peer {
	first := make(chan records.Peers)
	background(c.t, func(ctx context.Context) error {
		lists := c.Decisions.WatchAccess(ctx, saved, nil, applied...)
		first <- <-lists
		for range lists {
		}
		return nil
	})
	return (<-first).List
}

func TestRestartedNodeKeepsOnlyLostPeers(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	north := newCluster(t, "north", 3)
	west.mustConnect(east)
	north.mustConnect(east)
	applied := []records.Peer{east.peer("north"), east.peer("west")}
	must(t, east.SetScope(t.Context(), "west", importing(t)))
	saved := records.Encode(mustGet[[]peerstore.StoredIntent](t)(east.records.Intents(t.Context())))
	east.mustDisconnect("north")
	east.losePeer("west")

	holds := func(list []records.Peer) bool {
		return len(list) == 1 && list[0].Name() == "west" && list[0].Scope.Limited()
	}
	if list := east.watchAccess(saved, applied...); !holds(list) {
		t.Errorf("the node applies %d peers, want only west with its scope", len(list))
	}
	testenv.Eventually(t, "etcd has west again", func() bool {
		return holds(mustGet[[]records.Peer](t)(east.records.List(t.Context()))) && len(east.readers()) == 1
	})
}

func TestStaleNodeIsCorrected(t *testing.T) {
	t.Parallel()
	for _, decision := range []string{"scope", "disconnect"} {
		t.Run(decision, func(t *testing.T) {
			east := newCluster(t, "east", 1)
			west := newCluster(t, "west", 2)
			ctx := t.Context()
			west.mustConnect(east)
			stale := east.peer("west")
			users := 1
			must(t, east.SetScope(ctx, "west", importing(t)))
			if decision == "disconnect" {
				east.mustDisconnect("west")
				users = 0
			}
			saved := records.Encode(mustGet[[]peerstore.StoredIntent](t)(east.records.Intents(ctx)))
			east.losePeer("west")
			must(t, east.Restore(ctx, []records.Peer{stale}))

			holds := func(list []records.Peer) bool { return len(list) == users && (users == 0 || list[0].Scope.Limited()) }
			if !holds(east.watchAccess(saved)) {
				t.Error("a node that knows better has applied the stale record")
			}
			testenv.Eventually(t, "etcd is corrected", func() bool {
				return holds(mustGet[[]records.Peer](t)(east.records.List(ctx))) && len(east.readers()) == users
			})
		})
	}
}

func TestHolderAcceptsOnlySealedIntents(t *testing.T) {
	t.Parallel()
	east := newHolderCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	east.mustConnect(west)
	must(t, east.SetScope(ctx, "west", importing(t)))
	genuine := mustGet[[]peerstore.StoredIntent](t)(east.records.Intents(ctx))[0]
	edited := genuine
	edited.Import.Set(scope.Namespaces{}, east.Now())
	for want, i := range map[bool]peerstore.StoredIntent{true: genuine, false: edited} {
		if accepted, err := east.agent.role.restoreIntent(ctx, i); err != nil || accepted != want {
			t.Errorf("accepted: %t, want %t: %v", accepted, want, err)
		}
	}
	east.wantScope("west", importing(t))
}

// Early releases stored their commands only in records.
func TestRecordsWithoutTheirIntentsCount(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	ctx := t.Context()
	west.mustConnect(east)
	must(t, east.Store.Delete(ctx, peerstore.IntentPrefix+"west"))
	p := east.peer("west")
	stored := func() peerstore.Snapshot { return mustGet[peerstore.Snapshot](t)(east.records.Read(ctx, "west")) }
	for i, s := range []scope.Scope{importing(t, "a"), {}, importing(t, "b")} {
		p.Scope = s
		must(t, east.Store.Put(ctx, records.PeerKey("west"), records.EncodePeer(p)))
		if i == 0 {
			east.watchAccess(nil)
		}
		testenv.Eventually(t, "the intent is "+s.String(), func() bool { return stored().Scope() == s })
		east.wantScope("west", s)
	}
	must(t, east.Store.Delete(ctx, records.PeerKey("west")))
	testenv.Eventually(t, "the disconnect is noted", func() bool { return stored().Link.Value.Rejects(p.User) })
	must(t, east.Store.Put(ctx, records.PeerKey("west"), records.EncodePeer(p)))
	testenv.Eventually(t, "a stale copy is removed", func() bool { return east.state("west") == "" })
}

func TestNewPeeringKeepsLimits(t *testing.T) {
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	east.mustConnect(west.cluster)
	must(t, east.SetScope(t.Context(), "west", importing(t, "a")))
	must(t, east.SetRelay(t.Context(), "west", false))
	east.part(west.cluster)
	declareBoth(east, west)
	west.want("east", declaration.ReasonConnected, "")
	east.want("west", declaration.ReasonScopeNotApplied, "import a")
	if p := east.peer("west"); p.Relays(true) {
		t.Error("a Peering without spec.relay has lifted hub deny")
	}

	var applied atomic.Pointer[records.Applied]
	applied.Store(new(new(east.peer("west")).Applied()))
	east.agentConfig.Applied = func(string) records.Applied { return *applied.Load() }
	east.addNode("node2", "127.0.0.1:0")
	east.declareScope("west", importing(t, "a", "b"))
	east.want("west", declaration.ReasonScopeNotApplied, "node2 (it still enforces export all; import a)")
	applied.Store(new(new(east.peer("west")).Applied()))
	east.want("west", declaration.ReasonConnected, "import a, b")
}
