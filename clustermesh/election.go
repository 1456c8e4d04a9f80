package clustermesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/codec"
	"causeway/internal/problem"
	"causeway/kvstore"
)

// Election keys, which only the cluster's own agents can read.
const (
	electionPrefix = kvstore.PrivatePrefix + "exporter/"
	// leaderKey names the agent that publishes the cluster's services. It
	// exists as long as that agent keeps its lease.
	leaderKey = electionPrefix + "leader"
	// termKey records the latest leader. It is not leased, so that terms only
	// increase.
	termKey = electionPrefix + "term"
)

const (
	// leaderTTL is the lease of leaderKey. An agent that learns by gossip that
	// the leader is dead does not wait for it to expire.
	leaderTTL = 15 * time.Second
	// campaignSpread is the per-node share of the window in which agents start
	// their campaigns at random times, so that the first is elected before most
	// others try. maxCampaignSpread limits the window.
	campaignSpread    = 2 * time.Millisecond
	maxCampaignSpread = 2 * time.Second
	// campaignInterval is the delay between one agent's campaigns. It also lets
	// other agents go first after a leader is replaced.
	campaignInterval = 2 * time.Second
)

// errElectionEnded means that the store was closed.
var errElectionEnded = fmt.Errorf("watch the exporter election: %w", kvstore.ErrClosed)

// leadership is the value of leaderKey, and of termKey.
type leadership struct {
	Node string `json:"node"`
	// Term is the incarnation of all entries written by this leader. It is the
	// election time in Unix nanoseconds, raised if necessary to exceed the
	// previous term.
	Term  uint64    `json:"term"`
	Since time.Time `json:"since"`
	// Problems is only in termKey; see SetLeaderProblems. Services has the subject of
	// each, or "".
	Problems []string `json:"problems,omitempty"`
	Services []string `json:"services,omitempty"`

	revision int64
}

func (l leadership) encode() []byte {
	value, err := json.Marshal(l)
	if err != nil {
		panic("clustermesh: a leadership does not marshal: " + err.Error())
	}
	return value
}

// decodeLeadership decodes a leadership. An undecodable value yields one
// without a node, so that no agent waits for it.
func decodeLeadership(e kvstore.Entry) leadership {
	l := leadership{}
	if err := codec.Unmarshal(e.Value, &l); err != nil {
		l = leadership{}
	}
	l.revision = e.Revision
	return l
}

// election is an agent's view of the election.
type election struct {
	known    bool
	leader   leadership   // revision is 0 if there is no leader
	term     uint64       // highest term seen, even if etcd has since lost its data
	problems problem.List // from termKey
}

// apply applies watch events for the election keys.
func (e *election) apply(batch kvstore.Batch) {
	e.known = e.known || batch.Listed
	for _, ev := range batch.Events {
		l := leadership{}
		if ev.Kind == kvstore.EventPut {
			l = decodeLeadership(ev.Entry)
			e.term = max(e.term, l.Term)
		}
		if ev.Key == termKey {
			e.problems = l.problems()
		}
		// Ignore late events about a leader that preceded this agent.
		if ev.Key == leaderKey && (batch.Listed || ev.Revision > e.leader.revision) {
			e.leader = l
		}
	}
}

// Run takes part in leader election until ctx is done, and publishes while this
// agent is the leader.
func (e *Exporter) Run(ctx context.Context) error {
	elections := e.Store.Watch(ctx, electionPrefix)
	synced := e.Synced
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	candidate := false // whether the timer is set
	var notBefore time.Time
	check := time.NewTicker(actingInterval)
	defer check.Stop()
	mayActAt := time.Now().Add(actingDelay)
	for {
		open, changed := e.mayCampaign()
		switch {
		case !open || synced != nil:
			timer.Stop()
			candidate = false
		case !candidate:
			timer.Reset(max(time.Until(notBefore), 0) + rand.N(e.campaignWindow()))
			candidate = true
		}
		e.updateLeaderState()
		select {
		case batch, ok := <-elections:
			if !ok && ctx.Err() == nil {
				return errElectionEnded
			}
			e.election.apply(batch)
		case <-synced:
			synced = nil
		case <-changed:
		case <-check.C:
			if now := time.Now(); !storeIsDown(e.Store) {
				mayActAt = now.Add(actingDelay)
			} else if now.After(mayActAt) && e.shouldAct() {
				e.setError(e.act(ctx))
				mayActAt = time.Now().Add(actingDelay)
			}
		case <-timer.C:
			held, term, err := e.campaign(ctx)
			if err == nil {
				err = e.serve(ctx, held, term, elections)
			}
			switch {
			case ctx.Err() != nil:
				return nil
			case errors.Is(err, errElectionEnded):
				return err
			case err != nil:
				e.setError(err)
			}
			candidate, notBefore = false, time.Now().Add(campaignInterval)
		case <-ctx.Done():
			return nil
		}
	}
}

// mayCampaign reports whether this agent may campaign: there is no leader, the
// leader's node is dead or has left, its agent is down, it is this agent's
// previous run, or gossip has a later term. The channel is closed when the
// leader's liveness changes.
func (e *Exporter) mayCampaign() (open bool, changed <-chan struct{}) {
	t := e.Tables
	leader := e.election.leader
	row, _, changed, ok := t.Liveness.GetWatch(t.DB.ReadTxn(), t.Liveness.ByKey(identity.NodeName{
		Cluster: e.Cluster.Name, Node: leader.Node,
	}.String()))
	switch {
	case !e.election.known:
		return false, changed
	case leader.revision == 0 || leader.Node == "" || leader.Node == e.Node || leader.Term < e.latestGossipTerm():
		return true, changed
	case !ok:
		return false, changed
	}
	switch row.Object.State {
	case identity.NodeDead, identity.NodeLeft, identity.NodeAgentDown:
		return true, changed
	}
	return false, changed
}

// campaignWindow returns the window in which the cluster's agents start their
// campaigns.
func (e *Exporter) campaignWindow() time.Duration {
	t := e.Tables
	nodes := 1
	for range t.Nodes.Prefix(t.DB.ReadTxn(), t.Nodes.ByKey(e.Cluster.Name+"/")) {
		nodes++
	}
	return min(time.Duration(nodes)*campaignSpread, maxCampaignSpread)
}

func (e *Exporter) updateLeaderState() {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.election.leader
	e.state.Leader = l.Node
	e.state.Since = l.Since
	e.leaderProblems = e.election.problems
	if l.Node != "" && l.Node != e.Node {
		e.state.LastError = "" // only the leader reports errors
	}
}

// campaign tries to become the leader, with a term higher than all earlier
// ones.
func (e *Exporter) campaign(ctx context.Context) (held *kvstore.Held, term uint64, err error) {
	if err := available(e.Store); err != nil {
		return nil, 0, err
	}
	if err := e.checkStore(ctx); err != nil {
		return nil, 0, err
	}

	if old := e.election.leader; old.revision != 0 {
		err := e.Store.Txn(ctx, []kvstore.Condition{{Key: leaderKey, Revision: old.revision}},
			[]kvstore.Op{{Kind: kvstore.OpDelete, Key: leaderKey}})
		if err != nil {
			return nil, 0, err
		}
		e.Log.Info("the previous service exporter is unavailable", "node", old.Node)
	}

	last, err := e.Store.Get(ctx, termKey)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return nil, 0, err
	}

	now := time.Now()
	l := leadership{
		Node: e.Node, Since: now.UTC(),
		Term: max(uint64(now.UnixNano()), e.election.term+1, decodeLeadership(last).Term+1, e.latestGossipTerm()+1),
	}
	if held, err = e.Store.Hold(ctx, leaderKey, l.encode(), leaderTTL); err != nil {
		return nil, 0, err
	}

	l.revision = held.Revision
	err = e.Store.Txn(ctx, []kvstore.Condition{
		{Key: leaderKey, Revision: held.Revision}, {Key: termKey, Revision: last.Revision},
	},
		[]kvstore.Op{{Kind: kvstore.OpPut, Key: termKey, Value: l.encode()}})
	if err != nil {
		return nil, 0, errors.Join(err, held.Release(ctx))
	}

	e.election.leader = l
	e.election.term = l.Term
	return held, l.Term, nil
}

// serve publishes while this agent is the leader, and then resigns.
func (e *Exporter) serve(
	ctx context.Context, held *kvstore.Held, term uint64, elections <-chan kvstore.Batch,
) error {
	e.setState(ExporterState{Leader: e.Node, Self: true, Since: e.election.leader.Since})
	e.Log.Info("this agent is now the service exporter", "term", term)
	leading, end := context.WithCancel(ctx)
	var leaderWork sync.WaitGroup
	if e.WhileLeading != nil {
		elected := e.election.leader
		leaderWork.Go(func() { e.shareProblems(leading, elected) })
		leaderWork.Go(func() { e.WhileLeading(leading) })
	}

	err := e.lead(ctx, held, term, elections)
	end()
	leaderWork.Wait()
	e.setState(ExporterState{})
	e.Log.Info("this agent is no longer the service exporter", "reason", err)
	if e.election.leader.revision == held.Revision {
		e.election.leader = leadership{}
	}

	release, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := held.Release(release); err != nil {
		e.Log.Debug("failed to resign; the next exporter must wait for this agent's lease to expire", "error", err)
	}

	if errors.Is(err, errDeposed) {
		return nil
	}
	return err
}

// checkStore returns an error unless the etcd is known to belong to this
// cluster. Nothing may be written to it otherwise.
func (e *Exporter) checkStore(ctx context.Context) error {
	entry, err := e.Store.Get(ctx, identity.ClusterKey)
	if err != nil {
		return err
	}
	info, err := identity.DecodeCluster(identity.ClusterKey, entry.Value)
	if err != nil {
		return err
	}
	return identity.Channel{Cluster: e.Cluster.Name, ID: e.Cluster.ID}.CheckCluster(info)
}

func (e *Exporter) setState(s ExporterState) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.state = s
	e.observations = nil
	e.relisted = false
	e.leaderProblems = nil
}
