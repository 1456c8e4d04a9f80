package dnsfeed

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	random "math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/globaldns"
)

const (
	// leaseTTL is how long the documents stay as they are after their publisher dies.
	leaseTTL = 5 * time.Second
	// campaignSpread is the window in which agents campaign, so that most see the
	// winner before they try.
	campaignSpread = 500 * time.Millisecond
	// retryInterval follows a failure.
	retryInterval = time.Second
	// maxOps keeps a transaction of the largest documents within etcd's 1.5 MiB.
	maxOps = 16
)

// errDeposed means that the agent is no longer the publisher.
var errDeposed = errors.New("the publisher's key was lost")

// Publisher writes the cluster's documents while its agent is the elected one. They are not
// leased, so they outlast every agent. An agent campaigns only once it knows all backends, or
// it would publish every name as not ready. While a backup with peers is being restored, the
// restore holds the publisher's key, so no agent is elected.
type Publisher struct {
	cfg Config

	mu sync.Mutex
	// problems is by the declaration's path, or "" for the publisher's own.
	problems map[string]problem.Problem
}

// NewPublisher returns a Publisher. Call Run.
func NewPublisher(cfg Config) *Publisher {
	return &Publisher{cfg: cfg, problems: map[string]problem.Problem{}}
}

// Problems describes what is not published.
func (p *Publisher) Problems() problem.List {
	p.mu.Lock()
	defer p.mu.Unlock()
	return first(slices.Collect(maps.Values(p.problems)), "global DNS declarations")
}

func (p *Publisher) setProblem(path string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		delete(p.problems, path)
	} else {
		since := cmp.Or(p.problems[path].Since, time.Now())
		p.problems[path] = problem.New(problem.GlobalDNS, "%.600v", err).About(problem.Object, path).Began(since)
	}
}

// Run takes part in the election until ctx is done.
func (p *Publisher) Run(ctx context.Context) {
	for !p.cfg.BackendsKnown() { // Otherwise every name would look as if it had no backends.
		if !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
	for p.awaitVacancy(ctx) {
		err := p.campaign(ctx)
		if ctx.Err() != nil {
			return
		}
		p.mu.Lock()
		clear(p.problems)
		p.mu.Unlock()
		if !errors.Is(err, kvstore.ErrConflict) && !errors.Is(err, errDeposed) {
			p.cfg.Log.Warn("failed to publish the host names; will retry", "error", err)
			p.setProblem("", fmt.Errorf("global DNS does not follow changes of names and backends: %w", err))
		}
		wait.Sleep(ctx, retryInterval)
	}
}

// awaitVacancy returns true once there has been no publisher for a random delay.
func (p *Publisher) awaitVacancy(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	batches := p.cfg.Store.Watch(ctx, globaldns.PublisherKey)
	var turn <-chan time.Time
	for listed, held := false, false; ; {
		select {
		case <-turn:
			return true
		case batch, ok := <-batches:
			if !ok {
				return false
			}
			for _, e := range batch.Events {
				held = e.Kind == kvstore.EventPut
			}
			listed = listed || batch.Listed
			turn = nil
			if held {
				p.setProblem("", nil)
			} else if listed {
				turn = time.After(random.N(campaignSpread))
			}
		}
	}
}

// campaign publishes for as long as this agent holds the key.
func (p *Publisher) campaign(ctx context.Context) error {
	value := p.cfg.Node + " " + rand.Text()
	held, err := p.cfg.Store.Hold(ctx, globaldns.PublisherKey, []byte(value), leaseTTL)
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = held.Release(ctx) // Otherwise the key expires.
	}()
	p.cfg.Log.Info("this agent now publishes the host names")
	p.setProblem("", nil)
	t := newTerm(p, kvstore.Condition{Key: globaldns.PublisherKey, Revision: held.Revision})
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return p.awaitLoss(ctx, held, value) })
	tasks.Go(func() error { return t.declarations.watch(ctx, p.cfg.Store, t.follow.Again) })
	tasks.Go(func() error { return t.documents.watch(ctx, p.cfg.Store, t.follow.Again) })
	tasks.Go(func() error { return t.run(ctx) })
	return tasks.Wait()
}

// awaitLoss returns when the key no longer has this term's value.
func (p *Publisher) awaitLoss(ctx context.Context, held *kvstore.Held, value string) error {
	batches := p.cfg.Store.Watch(ctx, globaldns.PublisherKey)
	for listed, ours := false, false; !listed || ours; {
		select {
		case <-held.Lost:
			return errDeposed
		case batch, ok := <-batches:
			if !ok {
				return kvstore.ErrClosed
			}
			for _, e := range batch.Events {
				ours = string(e.Value) == value
			}
			listed = listed || batch.Listed
		}
	}
	return errDeposed
}

// Retire removes what an earlier agent left, if global DNS has been disabled since: its
// server and, unless another agent still publishes, the cluster's documents. It waits 10 s
// before it deletes those.
func Retire(ctx context.Context, cfg Config) {
	if _, err := os.Stat(cfg.Dir); err != nil {
		return
	}
	StopServer(ctx, cfg.Dir)
	// By then an earlier run's lease has expired, and any other agent has taken over.
	for delay := 2 * leaseTTL; wait.Sleep(ctx, delay); delay = leaseTTL {
		if !wait.IsClosed(cfg.Synced) {
			continue
		}
		stored, err := cfg.Store.List(ctx, globaldns.DocumentsPrefix(cfg.Cluster))
		var ops []kvstore.Op
		for _, e := range stored {
			ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: e.Key})
		}
		if err == nil {
			err = commit(ctx, cfg.Store, kvstore.Condition{Key: globaldns.PublisherKey}, ops)
		}
		if err == nil || errors.Is(err, kvstore.ErrConflict) {
			if err = os.RemoveAll(cfg.Dir); err == nil {
				return
			}
		}
		cfg.Log.Warn("failed to withdraw the host names; will retry", "error", err)
	}
}

// commit applies ops in as many transactions as they need, while fence holds.
func commit(ctx context.Context, store kvstore.Store, fence kvstore.Condition, ops []kvstore.Op) error {
	for some := range slices.Chunk(ops, maxOps) {
		if err := store.Txn(ctx, []kvstore.Condition{fence}, some); err != nil {
			return err
		}
	}
	return nil
}
