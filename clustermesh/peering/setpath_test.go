package peering

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/kvstore"
)

// encrypting is a site option.
func encrypting(s *site) { s.encryption = identity.EncryptAll }

// onEveryPath returns two clusters that could use any path, connected on one.
func onEveryPath(t *testing.T, path records.PathChoice, options ...func(*site)) (n *internet, east, west *site) {
	t.Helper()
	n = newInternet(t)
	n.routed = true
	options = append([]func(*site){oneToOne, encrypting}, options...)
	east, west = n.add("east", 1, append(options, exposed)...), n.add("west", 2, options...)
	if events, err := west.connect(east.token(tokens.Options{}), ConnectOptions{Path: path}); err != nil {
		t.Fatalf("%v\n%s", err, events)
	}
	return n, east, west
}

func (s *site) setPath(to *site, path records.PathChoice) error {
	return s.SetPath(s.t.Context(), to.Self.Cluster, PathOptions{Path: path, AllowNodeAddressChange: true}, func(Event) {})
}

// wantSettled is wantPath, without a change in either record.
func wantSettled(t *testing.T, a, b *site, path records.PathChoice) {
	t.Helper()
	wantPath(t, a, b, path)
	for _, p := range []records.Peer{a.peer(b.Self.Cluster), b.peer(a.Self.Cluster)} {
		if p.Change != nil {
			t.Errorf("the record of %s still has the change %+v", p.Name(), p.Change)
		}
	}
}

func TestSetPathKeepsTheConnection(t *testing.T) {
	t.Parallel()
	for _, nodeCredentials := range []bool{false, true} {
		n, east, west := onEveryPath(t, records.ChooseTransit)
		if nodeCredentials {
			a := n.guard(east)
			b := n.guard(west)
			a.watch(b)
			b.watch(a)
			testenv.Eventually(t, "the connection is restricted", func() bool {
				return east.peer("west").Access == records.AccessRead && west.peer("east").Access == records.AccessRead
			})
		}
		before := west.peer("east")
		for i, path := range []records.PathChoice{
			records.ChooseTransitTCP, records.ChooseTransitTCP, records.ChooseTransitUDP,
			records.ChooseTransit, records.ChoosePublic, records.ChooseDirect,
			records.ChooseTransitTCP, records.ChooseAuto,
		} {
			from := [2]*site{east, west}[i%2]
			to := [2]*site{west, east}[i%2]
			must(t, from.setPath(to, path))
			if path == records.ChooseAuto {
				path = records.ChooseDirect
			}
			wantSettled(t, east, west, path)
		}
		after := west.peer("east").WithRoute(before.Route())
		after.Seal = before.Seal
		if string(records.EncodePeer(after)) != string(records.EncodePeer(before)) {
			t.Errorf("more than the path has changed:\n%s\n%s", records.EncodePeer(before), records.EncodePeer(after))
		}
	}
}

func TestSetPathRollsBack(t *testing.T) {
	t.Parallel()
	_, east, west := onEveryPath(t, records.ChooseDirect)
	for _, failing := range []*site{east, west} {
		for _, inTrial := range []bool{false, true} {
			failing.setVerify(func(_ context.Context, p records.Peer) error {
				if p.Change.Preparing() != inTrial {
					return errSilent
				}
				return nil
			})
			wantError(t, west.setPath(east, records.ChooseTransit), "remains direct in both clusters", errSilent.Error())
			wantSettled(t, east, west, records.ChooseDirect)
		}
		failing.setVerify(nil)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	west.setVerify(func(ctx context.Context, p records.Peer) error {
		if !p.Change.Preparing() {
			interrupt()
		}
		return ctx.Err()
	})
	o := PathOptions{Path: records.ChoosePublic, AllowNodeAddressChange: true}
	wantError(t, west.SetPath(ctx, "east", o, func(Event) {}), "remains direct")
	wantSettled(t, east, west, records.ChooseDirect)
}

func TestSetPathRejects(t *testing.T) {
	t.Parallel()
	for problem, option := range map[string]func(*site){
		"have a node at 172.29.0.11": sameNodes,
		"would be plaintext":         func(s *site) { s.encryption = identity.EncryptOff },
	} {
		_, east, west := onEveryPath(t, records.ChooseTransit, option)
		wantError(t, west.setPath(east, records.ChooseDirect), problem)
		wantSettled(t, east, west, records.ChooseTransit)
	}

	n, east, west := onEveryPath(t, records.ChooseDirect)
	wantError(t, west.SetPath(t.Context(), "east", PathOptions{Path: records.ChooseTransit}, func(Event) {}),
		"--allow-node-address-change")
	wantError(t, west.SetPath(t.Context(), "north", PathOptions{Path: records.ChooseTransit}, func(Event) {}), "not a peer")
	_, err := west.connect(east.token(tokens.Options{}), ConnectOptions{Path: records.ChooseTransitTCP})
	wantError(t, err, "already connected", "clustermesh peers set-path east transit-tcp")

	for _, s := range []*site{east, west} {
		key := s.registerNode(tooOld)
		wantError(t, west.setPath(east, records.ChooseTransit), "node7 runs "+tooOld, installFirst)
		must(t, s.Store.Delete(t.Context(), key))
	}
	n.mu.Lock()
	east.release = tooOld
	n.mu.Unlock()
	wantError(t, west.setPath(east, records.ChooseTransit), "cluster east runs "+tooOld, installFirst)
	wantSettled(t, east, west, records.ChooseDirect)
}

func TestResponderGuardsItsRecords(t *testing.T) {
	t.Parallel()
	n, east, west := onEveryPath(t, records.ChooseTransit)
	north := n.add("north", 3, oneToOne, encrypting)
	north.mustConnect(east.cluster)
	send := func(from *Service, req *rpc.PathStepRequest) error {
		req.Id = "change"
		return from.client.Call(t.Context(), west.peer("east"), func(l *rpc.Link) error {
			_, err := from.paths.step(t.Context(), l, req, nil, nil)
			return err
		})
	}
	prepare := func(as *site) *rpc.PathStepRequest {
		own := mustGet[preflight.Side](t)(as.paths.ownSide(t.Context()))
		return &rpc.PathStepRequest{
			Step: rpc.PathStepRequest_PREPARE, Side: own.PathMessage(records.ChoosePublic), From: "transit",
		}
	}
	wantError(t, send(west.Service, prepare(north)), "another cluster")

	// Steps cannot be skipped, so nothing is committed without the responder's checks.
	east.setVerify(func(context.Context, records.Peer) error { return errSilent })
	wantError(t, send(west.Service, prepare(west)), errSilent.Error())
	wantError(t, send(west.Service, &rpc.PathStepRequest{Step: rpc.PathStepRequest_TRY}), peerstore.ErrChangeEnded.Error())
	must(t, send(west.Service, &rpc.PathStepRequest{Step: rpc.PathStepRequest_COMMIT}))
	wantSettled(t, east, west, records.ChooseTransit)
	wantSettled(t, east, north, records.ChooseDirect)

	request := prepare(west)
	n.guard(west)
	testenv.Eventually(t, "west's nodes may only read", func() bool { return east.peer("west").Restricted })
	if err := send(west.node, request); rpc.CodeOf(err) != codes.PermissionDenied {
		t.Errorf("a node without the CA key prepared a change: %v", err)
	}
	if err := west.node.SetPath(t.Context(), "east", PathOptions{}, func(Event) {}); !errors.Is(err, castore.ErrNoCAKey) {
		t.Errorf("an agent without the CA key: %v", err)
	}
}

// failingStore fails from its nth write of a peer record until it is repaired.
type failingStore struct {
	kvstore.Store
	// left counts down to the failure. applied lets the failing write take effect.
	left    atomic.Int64
	applied atomic.Bool
}

func (s *failingStore) down() bool { return s.left.Load() == 0 }

func (s *failingStore) Get(ctx context.Context, key string) (kvstore.Entry, error) {
	if s.down() {
		return kvstore.Entry{}, kvstore.ErrUnavailable
	}
	return s.Store.Get(ctx, key)
}

func (s *failingStore) CompareAndSwap(
	ctx context.Context, key string, revision int64, value []byte, _ ...kvstore.PutOption,
) error {
	if s.down() {
		return kvstore.ErrUnavailable
	}
	if s.left.Add(-1) != 0 {
		return s.Store.CompareAndSwap(ctx, key, revision, value)
	}
	if s.applied.Load() {
		_ = s.Store.CompareAndSwap(ctx, key, revision, value)
	}
	return kvstore.ErrUnavailable
}

// Either cluster loses its etcd at each write of a change, with or without that write.
// For the initiator, that is also what the death of its process leaves behind.
func TestInterruptedPathChangeSettles(t *testing.T) {
	t.Parallel()
	stores := map[*site]*failingStore{}
	var silent atomic.Bool
	_, east, west := onEveryPath(t, records.ChooseDirect, func(s *site) {
		stores[s] = &failingStore{Store: s.Store}
		stores[s].left.Store(-1)
		s.Store, s.memory = stores[s], stores[s].Store
		s.Report = func(string) Report {
			if silent.Load() {
				return Report{Last: time.Minute}
			}
			return Report{}
		}
	})
	// applied returns the path on which a cluster's agents are.
	applied := func(s, of *site) records.PathChoice {
		entry := mustGet[kvstore.Entry](t)(s.memory.Get(t.Context(), records.PeerKey(of.Self.Cluster)))
		p := mustGet[records.Peer](t)(records.DecodePeer(entry.Key, entry.Value)).At(s.Now())
		return p.Choice()
	}
	var ahead time.Duration
	for victim, other := range map[*site]*site{east: west, west: east} {
		for write := range int64(5) {
			for _, takesEffect := range []bool{false, true} {
				from := applied(west, east)
				to := map[records.PathChoice]records.PathChoice{
					records.ChooseDirect: records.ChooseTransit, records.ChooseTransit: records.ChooseDirect,
				}[from]
				stores[victim].left.Store(write + 1)
				stores[victim].applied.Store(takesEffect)
				err := west.setPath(east, to)
				ahead += 2 * prepareLease
				east.clock.set(ahead)
				west.clock.set(ahead)

				silent.Store(applied(east, west) != applied(west, east))
				_, _ = other.paths.settleExpired(t.Context(), victim.Self.Cluster)
				got := applied(west, east)
				if theirs := applied(east, west); theirs != got || (err == nil && got != to) ||
					(err != nil && got != from && !errors.As(err, new(*unsettledError))) {
					t.Errorf("%s fails at write %d (applied: %t): west is on %s and east on %s, after: %v",
						victim.Self.Cluster, write+1, takesEffect, got, theirs, err)
				}

				silent.Store(false)
				stores[victim].left.Store(-1)
				for _, pair := range [][2]*site{{east, west}, {west, east}} {
					_ = pair[0].Relocate(t.Context(), pair[1].Self.Cluster) // wantSettled has the result
				}
				wantSettled(t, east, west, got)
			}
		}
	}
}

func TestPeeringChangesThePath(t *testing.T) {
	t.Parallel()
	n, east, west := onEveryPath(t, records.ChooseTransit, func(s *site) {
		s.Report = func(string) Report { return Report{} }
	})
	sides := map[*site]*declaring{}
	for _, s := range []*site{east, west} {
		g := n.guard(s)
		sides[s] = &declaring{holderCluster: g, reconciler: NewReconciler(g.holder)}
	}
	edit := func(s, peer *site, path records.PathChoice, allow bool, reason, text string) {
		t.Helper()
		d := sides[s]
		name := peer.Self.Cluster
		d.declared.mu.Lock()
		d.declared.all = map[string]declaration.Declaration{name: {
			Peer: name, Secret: []byte(testSecret), Path: path, AllowNodeAddressChange: allow,
			Version: d.declared.all[name].Version + "+",
		}}
		d.declared.mu.Unlock()
		d.want(name, reason, text)
	}
	must(t, west.setPath(east, records.ChooseTransitUDP))
	edit(west, east, "", false, declaration.ReasonConnected, "")
	wantSettled(t, east, west, records.ChooseTransitUDP) // adopted
	wantError(t, west.setPath(east, records.ChooseTransit), "spec.path")

	edit(west, east, records.ChooseTransitTCP, false, declaration.ReasonConnected, "")
	wantSettled(t, east, west, records.ChooseTransitTCP)
	wantError(t, east.setPath(west, records.ChooseTransit), "the Peering east in cluster west has spec.path transit-tcp")
	edit(east, west, records.ChooseTransitUDP, false, declaration.ReasonPathChangeFailed, "has spec.path transit-tcp")
	edit(east, west, "", false, declaration.ReasonConnected, "")
	wantSettled(t, east, west, records.ChooseTransitTCP)

	edit(west, east, records.ChooseTransit, false, declaration.ReasonConnected, "")
	wantSettled(t, east, west, records.ChooseTransit)
	edit(west, east, records.ChooseDirect, false, declaration.ReasonPathChangeFailed, "spec.allowNodeAddressChange")

	// A failed trial stalls traffic, so it is not repeated soon.
	var trials atomic.Int32
	west.setVerify(func(_ context.Context, p records.Peer) error {
		if p.Change.Preparing() {
			return nil
		}
		trials.Add(1)
		return errSilent
	})
	edit(west, east, records.ChooseDirect, true, declaration.ReasonPathChangeFailed, errSilent.Error())
	west.clock.set(2 * lastPathRetry)
	sides[west].want("east", declaration.ReasonPathChangeFailed, errSilent.Error())
	if trials.Load() != 1 {
		t.Errorf("%d trials", trials.Load())
	}
	west.clock.set(0)
	west.setVerify(nil)
	edit(west, east, records.ChooseDirect, true, declaration.ReasonConnected, "path: direct")
	wantSettled(t, east, west, records.ChooseDirect)
}
