package peering

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/version"
)

const (
	// checkInterval is how often a working connection is checked.
	checkInterval = 15 * time.Second
	// mismatchRetry keeps a wrong secret below the peer's tokens.MaxFailures.
	mismatchRetry = 15 * time.Second
	// The pause after a failed connect doubles within these bounds.
	firstConnectRetry, lastConnectRetry = 2 * time.Second, time.Minute
)

// A Reconciler connects the declared peers, and disconnects those whose
// declaration was deleted. Only one may run in a cluster at a time.
type Reconciler struct {
	h       *Holder
	tracked map[string]*declarationState
	// peers has the names of the peers in the last round.
	peers []string
}

// declarationState is a Reconciler's state for one declaration.
type declarationState struct {
	declaration.Declaration
	// record is the state of the peer's record, or empty for none.
	record records.State
	last   declaration.Standing
	next   time.Time
	pause  time.Duration
	// rank is the peer's, if this cluster is to join it in this round.
	rank *uint32
	// applied is the Version whose transit addresses are in the record.
	applied string
	// followed is true once all nodes have applied the scope and the hub setting.
	followed bool
	// relabeled is true if this version has changed the labels.
	relabeled bool
	// pathErr is why the declared path is not in use, and pathRetry the time of the
	// next attempt.
	pathErr   error
	pathRetry time.Time
	pathPause time.Duration
	// While the connection fails, the peer is probed by pairing. unpairedSince is when
	// it began to report that it has no record of this cluster.
	unpairedSince time.Time
	probeErr      error
	nextProbe     time.Time
}

// NewReconciler returns a Reconciler. h.Declarations must be set.
func NewReconciler(h *Holder) *Reconciler {
	return &Reconciler{h: h, tracked: map[string]*declarationState{}}
}

// Reconcile runs one round, and reports the standing of each declaration at least
// once, but never concurrently. Call it every few seconds: it keeps its own
// backoff for each peer.
func (r *Reconciler) Reconcile(
	ctx context.Context, all []declaration.Declaration, report func(peer string, s declaration.Standing),
) {
	pending, err := r.mark(ctx, all)
	if err == nil {
		err = r.notePeers(ctx, all)
	}
	previous := r.tracked
	r.tracked = map[string]*declarationState{}
	var contacts sync.WaitGroup
	for _, d := range all {
		t := previous[d.Peer]
		if t == nil || t.Version != d.Version || !bytes.Equal(t.Secret, d.Secret) {
			t = &declarationState{}
		}
		t.Declaration, t.rank, r.tracked[d.Peer] = d, nil, t
		if err != nil {
			t.last = *declaration.NewStanding(declaration.ReasonPending, "this cluster's etcd is not ready: %s", err)
			t.next = time.Time{}
			continue
		}
		if err := pending[d.Peer]; err != nil {
			t.last = *declaration.NewStanding(declaration.ReasonPending, "%s", err)
			t.next = time.Time{}
			continue
		}
		contacts.Go(func() { r.observe(ctx, t) })
	}
	contacts.Wait()
	for _, d := range all {
		report(d.Peer, r.tracked[d.Peer].last)
	}
	// One connect per round, to the best candidate. Clusters that start together
	// thus join the same one, and do not form meshes that must then be merged.
	candidates := slices.DeleteFunc(slices.Collect(maps.Values(r.tracked)), func(t *declarationState) bool {
		return t.rank == nil
	})
	if len(candidates) > 0 {
		t := slices.MaxFunc(candidates, func(a, b *declarationState) int {
			return compareRanks(*a.rank, a.Peer, *b.rank, b.Peer)
		})
		r.join(ctx, t)
		report(t.Peer, t.last)
	}
}

// notePeers ends the backoff of failed connects when the set of peers changes. That
// may have resolved a conflict, and join must choose among all candidates.
func (r *Reconciler) notePeers(ctx context.Context, all []declaration.Declaration) error {
	peers, err := r.syncRecords(ctx, func(peer string) bool {
		return slices.ContainsFunc(all, func(d declaration.Declaration) bool { return d.Peer == peer })
	})
	if err != nil || slices.Equal(peers, r.peers) {
		return err
	}
	r.peers = peers
	for _, t := range r.tracked {
		if t.last.Reason == declaration.ReasonConflict {
			t.next = time.Time{}
			t.pause = 0
		}
	}
	return nil
}

// compareRanks is positive if cluster b should join cluster a.
func compareRanks(rankA uint32, a string, rankB uint32, b string) int {
	return cmp.Or(cmp.Compare(rankA, rankB), strings.Compare(b, a))
}

// observe updates t, unless it is backing off and its record has not changed.
func (r *Reconciler) observe(ctx context.Context, t *declarationState) {
	p, found, err := r.h.records.Get(ctx, t.Peer)
	if err != nil {
		t.last = *declaration.NewStanding(declaration.ReasonPending, "%s", err)
		t.next = time.Time{}
		return
	}
	if p.State == t.record && r.h.Now().Before(t.next) {
		return
	}
	if p.State != t.record {
		t.unpairedSince = time.Time{}
		t.probeErr = nil
	}
	t.record = p.State
	t.next = time.Time{}
	if t.Unknown != nil && p.State == records.Connected {
		t.last = *r.onlyNarrow(ctx, t.Declaration, p.Peer)
		t.last.PeerID, t.last.Path, t.last.PeerCA = p.Cluster.ID, p.Choice(), p.PinnedCA().String()
		return
	}
	if p.State == records.Connected && records.Replaceable(p.Peer, r.h.Now()) {
		// Pod traffic outlasts the certificates.
		if err := errors.Join(r.applyScope(ctx, t, p.Peer), r.applyRelay(ctx, t.Declaration, p.Peer),
			r.applyLabels(ctx, t, p.Peer)); err != nil {
			r.h.Log.Warn("failed to apply a Peering to an expired connection", "cluster", t.Peer, "error", err)
		}
	}
	invalid := t.Check(r.h.Self.Cluster)
	switch current := found && !records.Replaceable(p.Peer, r.h.Now()); {
	case current && p.State == records.Connected:
		r.check(ctx, t, p.Peer)
	case current:
		t.last = *declaration.NewStanding(declaration.ReasonConnecting, "verifying the connection with cluster %s", t.Peer)
	case invalid != nil:
		t.last = *invalid
	case !r.h.cfg.NodeCredentials:
		t.last = *declaration.NewStanding(declaration.ReasonSharedCredentials,
			"Peering resources require per-node credentials: migrate this cluster, or use clustermesh connect")
	case t.Passive():
		r.await(ctx, t)
	default:
		r.negotiate(ctx, t)
	}
}

// check asks a connected peer whether the connection works.
func (r *Reconciler) check(ctx context.Context, t *declarationState, p records.Peer) {
	scopeErr := errors.Join(r.applyScope(ctx, t, p), r.applyLabels(ctx, t, p))
	// A new address in the spec restores a link that has lost all others.
	if p.Transit != nil && hostport.CheckList(t.TransitAddresses()) == nil && t.Version != t.applied {
		if fresh := hostport.Except(t.TransitAddresses(), p.Transit.Addresses); len(fresh) == 0 ||
			r.h.locator.AddTransit(ctx, p, fresh, true) == nil {
			t.applied = t.Version
		}
	}
	if err := r.applyRelay(ctx, t.Declaration, p); err != nil {
		t.last.Reason = declaration.ReasonPending
		t.last.Message = nodelink.Sanitize("cannot apply spec.relay: " + err.Error())
		return
	}
	if scopeErr == nil {
		scopeErr = r.checkFollowed(ctx, t)
	}
	podIPsErr := r.applyPodIPs(ctx, t, p)
	p = r.applyPath(ctx, t, p)
	theirs, err := r.h.Ask(ctx, p)
	if err == nil {
		t.unpairedSince = time.Time{}
	}
	switch {
	case errors.Is(err, records.ErrLeft):
		t.last = *declaration.NewStanding(declaration.ReasonPeerDisconnected,
			"cluster %s has disconnected this cluster", t.Peer)
		return
	case scopeErr != nil:
		t.last = *declaration.NewStanding(declaration.ReasonScopeNotApplied, "%s", scopeErr)
	case err != nil:
		t.last = *r.diagnose(ctx, t, p, err)
		if t.last.Reason == declaration.ReasonConnecting {
			return // the connection has ended
		}
		r.followSpec(ctx, t.Declaration, p)
	case t.pathErr != nil:
		t.last = *declaration.NewStanding(declaration.ReasonPathChangeFailed, "%s", t.pathErr)
	case podIPsErr != nil:
		t.last = *declaration.NewStanding(declaration.ReasonPodIPsNotApplied, "%s", podIPsErr)
	case p.Change != nil:
		t.last = *declaration.NewStanding(declaration.ReasonConnecting, "the path to cluster %s is being changed", t.Peer)
	case len(theirs.Problems) > 0:
		t.last = *declaration.NewStanding(declaration.ReasonDegraded,
			"run clustermesh troubleshoot %s: that cluster reports: %s",
			t.Peer, theirs.Problems[0])
	default:
		t.last = *declaration.NewStanding(declaration.ReasonConnected,
			"connected with cluster %s since %s", t.Peer, records.FormatTime(p.Since))
		t.last.Message += ", path: " + describePath(ctx, r.h.agents, p)
		if t.Scope.Limited() {
			t.last.Message += fmt.Sprintf(", scope: %.300s", t.Scope)
		}
		t.next = r.h.Now().Add(checkInterval)
		t.pause = 0
	}
	t.last.PeerID, t.last.Path, t.last.PeerCA = p.Cluster.ID, p.Choice(), p.PinnedCA().String()
}

// await describes a declaration without addresses.
func (r *Reconciler) await(ctx context.Context, t *declarationState) {
	self := r.h.Self.Cluster
	switch local, err := r.h.agents.describe(ctx); {
	case err != nil:
		t.last = *declaration.NewStanding(declaration.ReasonPending, "this cluster's agents are not ready: %s", err)
	case t.record == records.Left:
		t.last = *declaration.NewStanding(declaration.ReasonPeerDisconnected,
			"cluster %s has disconnected this cluster: to reconnect, "+
				"create the Peering %s there; otherwise delete this one",
			t.Peer, self)
	case len(local.ownTransit()) == 0:
		t.last = *declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"the spec has no endpoints, so cluster %s must dial this one, which has no transit address yet: %s",
			t.Peer, preflight.HowToExpose())
	default:
		t.last = *declaration.NewStanding(declaration.ReasonWaitingForPeer,
			"waiting for cluster %s to dial this one: the Peering %s there needs spec.transitEndpoints %s",
			t.Peer, self, strings.Join(local.ownTransit(), ", "))
	}
}

// negotiate authenticates the peer, and finds out which cluster joins the other.
func (r *Reconciler) negotiate(ctx context.Context, t *declarationState) {
	self := r.h.Self.Cluster
	own, err := r.h.rank(ctx, t.Peer)
	if err != nil {
		t.last = *declaration.NewStanding(declaration.ReasonPending, "this cluster's agents are not ready: %s", err)
		return
	}
	err = r.h.pair(ctx, t.Declaration, false, func(resp *rpc.PairResponse) error {
		switch {
		case len(resp.GetPinnedAuthority()) == len(pki.Fingerprint{}):
			t.last = *rejectedCA(self, t.Peer, resp)
		case compareRanks(resp.GetRank(), t.Peer, own, self) > 0 ||
			(resp.GetCannotDial() && len(t.TransitEndpoints) > 0):
			t.rank = new(resp.GetRank())
			if t.pause == 0 { // a retry keeps showing the last failure
				t.last = *declaration.NewStanding(declaration.ReasonConnecting, "joining cluster %s", t.Peer)
			}
		case resp.GetProblem() != "":
			t.last = *declaration.NewStanding(declaration.ReasonWaitingForPeer,
				"cluster %s failed to join this one, and reports: %s",
				t.Peer, resp.GetProblem())
		default:
			t.last = *declaration.NewStanding(declaration.ReasonWaitingForPeer,
				"waiting for cluster %s to join: if it does not, see the status of the Peering %s there", t.Peer, self)
		}
		return nil
	})
	if err != nil {
		r.contactFailed(t, err)
	}
}

func (r *Reconciler) contactFailed(t *declarationState, err error) {
	t.last = *contactFailed(r.h.Self.Cluster, t.Peer, t.record == records.Left, err)
	if t.last.Reason == declaration.ReasonSecretMismatch || t.last.Reason == declaration.ReasonPeerTooOld {
		t.next = r.h.Now().Add(mismatchRetry)
	}
}

// join connects to the peer. The connection is isolated: a peer that it
// introduced would have no declaration, and so would never be disconnected.
func (r *Reconciler) join(ctx context.Context, t *declarationState) {
	ctx, cancel := context.WithTimeout(ctx, pairConnectTimeout)
	defer cancel()
	var failure error
	err := r.h.pair(ctx, t.Declaration, true, func(resp *rpc.PairResponse) error {
		path, ok := t.Path.Narrowed(records.PathChoice(resp.GetPath()))
		if !ok {
			failure = &ConflictError{Cluster: t.Peer, Conflicts: []string{
				fmt.Sprintf("spec.path is %s here and %.40s there: use the same path in both Peerings",
					t.Path, resp.GetPath()),
			}}
			return nil
		}
		failure = denyBeforeConnect(ctx, r.h.records, t.Declaration)
		if failure != nil {
			return nil
		}
		options := ConnectOptions{Isolated: true, Path: path, Via: t.Via, declared: true}
		options.Scope, failure = scopeToConnect(ctx, r.h.records, t.Declaration)
		if failure != nil {
			return nil
		}
		options.aliasPodIPs = t.PodIPs == addressplan.PodIPsAlias
		failure = r.h.Connect(ctx, resp.GetToken(), options, func(e Event) {
			if e.Notice || e.Stage == StageRenumber {
				r.h.Log.Info(e.Text, "cluster", t.Peer)
			}
		})
		return nil
	})
	switch {
	case err != nil:
		r.contactFailed(t, err)
	case failure != nil:
		t.last = *connectFailed(failure)
		t.pause = min(max(2*t.pause, firstConnectRetry), lastConnectRetry)
		t.next = r.h.Now().Add(t.pause)
	default:
		r.observe(ctx, t)
	}
}

func connectFailed(err error) *declaration.Standing {
	if errors.Is(err, version.ErrUnsupported) {
		return declaration.NewStanding(declaration.ReasonPeerTooOld, "%s", err)
	}
	if _, conflict := errors.AsType[*ConflictError](err); conflict || rpc.ReasonIn(err) == rpc.Refusal_CONFLICT {
		return declaration.NewStanding(declaration.ReasonConflict, "%s", err)
	}
	return declaration.NewStanding(declaration.ReasonConnectFailed, "%s", err)
}
