package peering

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/connectlock"
	"causeway/clustermesh/peering/internal/mergeplan"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/internal/phrase"
	"causeway/internal/validate"
	"causeway/internal/wait"
)

// A connect whose joiner has peers of its own merges the two meshes. The joiner runs
// the merge:
//
//  1. It surveys and locks both meshes (mergesurvey.go), and checks all pairs of
//     clusters for conflicts (package mergeplan). Nothing has changed yet.
//  2. One mesh switches to the other's gossip keys (mergekeys.go).
//  3. It connects with the issuer as usual, and releases the locks.
//  4. Unless that connection is isolated, it introduces the other pairs.
//
// Steps 2 and 4 have records in etcd, from which they resume (mergerecords.go).

// StageMerge reports the steps that concern both clusters' meshes.
const StageMerge Stage = "merge"

// mergeTimeout is how long a merge waits for other merges and connects.
const mergeTimeout = 45 * time.Second

// merger runs this cluster's part of merges.
type merger struct {
	*Config
	node      nodeAccess
	records   *peerstore.Store
	client    *peerclient.Client
	rings     *ringUpdater
	connector *connector
	pending   *pendingMerges
}

// merge is the state of a connect's merge.
type merge struct {
	mergeplan.Plan
	hold *surveyHold
}

func newMergeID() string { return strings.ToLower(rand.Text()) }

// prepareMerge locks both meshes and sets c.merge, or returns their conflicts.
func (c *connect) prepareMerge(ctx context.Context) error {
	c.info(StageMerge, "checking the clusters in the meshes of %s and %s", c.own.Info.Name, c.token.Cluster)
	for began, told := time.Now(), false; ; told = true {
		c.own.MergeID = newMergeID()
		hold := newSurveyHold(ctx)
		ours, theirs, err := c.surveyBoth(hold)
		if err == nil {
			plan, all := mergeplan.New(ours, theirs, c.own.Path.Path().Indirect())
			if len(all) > 0 {
				hold.release()
				return &ConflictError{Cluster: c.token.Cluster, Conflicts: all}
			}
			c.merge = &merge{plan, hold}
			return c.lock.Refresh(ctx)
		}
		if !told && isBusy(err) {
			c.info(StageMerge, "waiting: %s", nodelink.Sanitize(err.Error()))
		}
		// A random pause separates merges that each got some of the locks.
		pause := 50*time.Millisecond + mathrand.N(min(time.Second/2+time.Since(began), 5*time.Second))
		if !isBusy(err) || time.Since(began) > mergeTimeout || !wait.Sleep(ctx, pause) {
			return fmt.Errorf("cannot merge with the mesh of %s, and nothing was changed: %w", c.token.Cluster, err)
		}
	}
}

func (c *connect) surveyBoth(h *surveyHold) (ours, theirs mergeplan.Mesh, err error) {
	request := func(other preflight.Side) *rpc.SurveyRequest {
		req := &rpc.SurveyRequest{MergeId: c.own.MergeID, Isolated: c.isolated}
		for _, k := range other.Circle() {
			if !c.isolated {
				req.Newcomers = append(req.Newcomers, preflight.ClusterMessage(k.Info))
			}
		}
		return req
	}
	err = h.within(func() (err error) {
		if ours, err = c.connector.merger.surveyMesh(h, request(c.issuer)); err != nil {
			return err
		}
		req := request(c.own)
		req.Token, req.Joiner = c.credential(), c.own.Message()
		theirs, err = mergeplan.Collect(func(found func(*rpc.Member) error) error {
			return requestSurvey(h.ctx, c.link, req, found)
		})
		return err
	})
	return ours, theirs, err
}

// planMerge reports the changes to the two meshes.
func (c *connect) planMerge() {
	m := c.merge
	if m.Follower != "" {
		switching := m.Ours
		if m.Follower != c.own.Info.Name {
			switching = m.Theirs
		}
		var names []string
		for _, member := range switching {
			names = append(names, member.Name)
		}
		slices.Sort(names)
		c.notice(StagePlan, "%s will switch to the gossip keys of the other mesh", strings.Join(names, ", "))
	}
	if c.isolated {
		c.notice(StagePlan, "the connection is isolated, so the other clusters of the two meshes stay unconnected")
	} else if len(m.Pairs) > 0 {
		c.notice(StagePlan, "the meshes will be merged by also connecting %s", formatPairs(m.Pairs))
	}
	for _, member := range slices.Concat(m.Ours, m.Theirs) {
		if member.Unreachable != "" {
			c.notice(StagePlan, "cluster %s does not respond, so it was not checked for all conflicts: %s",
				member.Name, member.Unreachable)
		}
	}
}

func formatPairs(pairs []mergeplan.Pair) string {
	const shown = 12
	var texts []string
	for _, p := range pairs {
		texts = append(texts, p.String())
	}
	return strings.Join(phrase.Shorten(texts, shown, "and %d more"), ", ")
}

// joinMeshes is join for a merge.
func (c *connect) joinMeshes(ctx context.Context) error {
	defer c.merge.hold.release() // the joining record keeps other merges waiting
	if follower := c.merge.Follower; follower != "" {
		pending, err := c.shareKeys()
		if err != nil {
			return err
		}
		if pending == "" {
			c.info(StageMerge, "both meshes now use the same gossip keys")
		} else {
			c.notice(StageMerge, "cluster %s will finish switching the gossip keys in the background: %s",
				follower, pending)
		}
	}
	if err := c.lock.Refresh(ctx); err != nil {
		return err
	}
	if len(c.merge.Pairs) > 0 {
		key := mergePairsPrefix + c.token.Cluster
		c.undo.add(func(ctx context.Context) error { return c.local.Store.Delete(ctx, key) })
		r := mergeRecord{Peer: c.token.Cluster, Since: c.local.Now().UTC(), Pairs: c.merge.Pairs}
		if err := c.connector.merger.save(ctx, key, r); err != nil {
			return err
		}
	}
	return c.join(ctx)
}

// finishMerge connects the remaining pairs.
func (c *connect) finishMerge(ctx context.Context) error {
	if len(c.merge.Pairs) == 0 {
		return nil
	}
	merger := c.connector.merger
	key := mergePairsPrefix + c.token.Cluster
	// The issuer comes first, so that its description is found.
	err := merger.connectPairs(ctx, key, slices.Concat(c.merge.Theirs, c.merge.Ours), c.lock, c.progress)
	if err != nil {
		merger.postpone(ctx, key, err, 0)
		return fmt.Errorf("connected with %s, but the merge is unfinished, and continues in the background "+
			"(see clustermesh status): %w", c.token.Cluster, err)
	}
	c.info(StageMerge, "merged the meshes of %s and %s", c.own.Info.Name, c.token.Cluster)
	return nil
}

// unreachableError means that a merge waits for a cluster.
type unreachableError struct{ error }

func errUnreachable(c mergeplan.Member) error {
	return unreachableError{fmt.Errorf("cluster %s does not respond: %s", c.Name, c.Unreachable)}
}

// connectPairs tries each pair of a record once, and removes those that need no
// further attempt. The caller holds lock.
func (m *merger) connectPairs(
	ctx context.Context, key string, all mergeplan.Mesh, lock *connectlock.Lock, p progress,
) error {
	r, _, found, err := m.load(ctx, key)
	if !found {
		return err
	}
	var failed, waiting error
	for i, next := range r.Pairs {
		if waits := blocks(all, r.Peer, next); waits != nil {
			waiting = waits
			continue
		}
		p.report(Event{
			Stage: StageMerge, Peer: r.Peer,
			Text: fmt.Sprintf("connecting %s with %s (%d of %d)", next.From, next.To, i+1, len(r.Pairs)),
		})
		if err := lock.Refresh(ctx); err != nil {
			return err
		}
		if err := m.connectPair(ctx, r.Peer, next, all, p); err != nil {
			err = fmt.Errorf("%s: %w", next, err)
			p.report(Event{Stage: StageMerge, Peer: r.Peer, Text: nodelink.Sanitize(err.Error())})
			if failed == nil {
				failed = err
			}
			continue
		}
		err := m.update(ctx, key, func(r *mergeRecord) {
			r.Pairs = slices.DeleteFunc(r.Pairs, func(p mergeplan.Pair) bool { return p == next })
		})
		if err != nil {
			return err
		}
	}
	switch {
	case failed != nil:
		return failed
	case waiting != nil:
		return waiting
	}
	m.Log.Info("merged with another mesh", "cluster", r.Peer)
	return m.Store.Delete(ctx, key)
}

// blocks returns why a pair of the merge with peer cannot be tried now, or nil.
func blocks(m mergeplan.Mesh, peer string, p mergeplan.Pair) error {
	for _, name := range []string{peer, p.From, p.To} {
		if c, _ := m.Find(name); c.Unreachable != "" {
			return errUnreachable(c)
		}
	}
	// An introduction would skip the pair, although that connect may still fail.
	if from, _ := m.Find(p.From); from.Side != nil {
		if k, found := from.Side.Peer(p.To); found && k.State == records.Joining && !k.Replaceable {
			return unreachableError{fmt.Errorf("cluster %s is being connected with %s", p.From, p.To)}
		}
	}
	return nil
}

// connectPair connects two clusters through the connection with peer. It does
// nothing if they are connected, or if one has left its mesh.
func (m *merger) connectPair(ctx context.Context, peer string, next mergeplan.Pair, all mergeplan.Mesh, p progress) error {
	ctx, cancel := context.WithTimeout(ctx, meetTimeout) // which ends before the lock does
	defer cancel()
	local, err := m.node.describe(ctx)
	if err != nil {
		return err
	}
	by := &introduction{connector: m.connector, local: local, progress: p}
	if by.own, err = local.side(ctx); err != nil {
		return err
	}
	to, introduced := by.own.Peer(peer)
	introduced = introduced && to.Introduced
	if introduced && next.To != peer {
		other, _ := all.Find(peer)
		if other.Side == nil {
			return fmt.Errorf("cluster %s did not list its peers", peer)
		}
		to, introduced = other.Side.Peer(next.To)
	}
	via := next.From
	if via == m.Self.Cluster {
		via = peer
	}
	record, found, err := m.records.Get(ctx, via)
	if err != nil || !introduced || !to.Introduced || !found || !record.Introduces() {
		return err
	}
	by.peer = record.Peer
	if next.From == m.Self.Cluster {
		if here, _ := by.own.Peer(next.To); here.State == records.Connected && by.own.HasPeer(to) {
			return nil
		}
		return by.connectIntroduced(ctx, to)
	}
	req := &rpc.MeetPeersRequest{Peers: []*rpc.Known{to.Message()}}
	if next.To != peer {
		req.Via = peer // this cluster may have no path to the other
	}
	err = m.client.Call(ctx, by.peer, func(l *rpc.Link) error {
		events, err := rpc.NewPathsClient(l.GRPC).MeetPeers(ctx, req)
		return receiveMeet(events, err, func(text string) {
			p.report(Event{Stage: StageMerge, Peer: peer, Text: fmt.Sprintf("in %s: %s", via, text), Notice: true})
		})
	})
	if errors.Is(err, records.ErrLeft) {
		return nil
	}
	return err
}

// introduceVia makes another peer the introducer, if it may be one.
func (by *introduction) introduceVia(ctx context.Context, name string) {
	if validate.Name("cluster", name) != nil {
		return
	}
	if p, found, _ := by.records.Get(ctx, name); found && records.MayIntroduce(by.peer, p.Peer) {
		by.peer = p.Peer
	}
}
