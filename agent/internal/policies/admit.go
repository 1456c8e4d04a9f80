package policies

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/policy"
)

const (
	// admitTimeout is how long a new pod waits for its policies. The CNI plugin
	// retries.
	admitTimeout = 10 * time.Second
	// identityPropagationDelay lets a new identity reach all nodes, which drop
	// its packets until then.
	identityPropagationDelay = 100 * time.Millisecond
	// unselectedWait is how long a pod without policies waits for the enforcer. An idle one
	// needs less, and tells the kernel which local pods admit the new one.
	unselectedWait = 20 * time.Millisecond
)

var errUnselected = errors.New("no policy selects the pod")

// Admit blocks until a new pod's policies are enforced. A pod that has none does not wait
// for those of other pods.
func (p *Policies) Admit(ctx context.Context, ep identity.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	if k := p.cfg.Kubernetes; k != nil {
		if err := k.Await(ctx, ep.Namespace, ep.Sandbox != ""); err != nil {
			return api.Unavailable("pod %s is waiting for its network policies: %w", ep.ID(), err)
		}
	}

	v := p.cfg.view()
	pod := v.pod(v.cluster, ep.Labels)
	known := revisionsOf(v, v.read)
	enforcing, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() {
		if wait.Sleep(enforcing, unselectedWait) && p.enforcer.leavesAlone(enforcing, pod, known) {
			stop(errUnselected)
		}
	}()

	now, err := p.current(enforcing)
	switch {
	case errors.Is(context.Cause(enforcing), errUnselected):
		return nil
	case err != nil:
		return err
	case len(policy.Selecting(now.policies, &pod)) > 0:
		p.awaitPropagation(ctx, ep.Identity)
	}
	return now.unenforced[ep.ID()]
}

func (p *Policies) awaitPropagation(ctx context.Context, number identity.Number) {
	delay := identityPropagationDelay
	t := p.cfg.Tables
	key := t.Identities.Key(identity.Identity{Number: number})
	if row, _, ok := t.Identities.Get(t.DB.ReadTxn(), t.Identities.ByKey(key)); ok {
		delay -= max(0, time.Since(row.Status().At))
	}
	wait.Sleep(ctx, delay)
}

// revisions are those of the tables from which policies come.
type revisions struct{ documents, routes statedb.Revision }

func revisionsOf(v view, read statedb.ReadTxn) revisions {
	return revisions{v.Documents.Revision(read), v.GatewayRoutes.Revision(read)}
}

// plan has the policies that the enforcer has read, and may still be writing to the kernel.
// It is immutable.
type plan struct {
	// read is nil until policies have been read.
	read     *revisions
	policies []*policy.Policy
	// concernsAll is true if the kernel needs to know pods that no policy selects: for the
	// node's own policies, and for authentication.
	concernsAll bool
	replaced    chan struct{}
}

// publishPlan must precede the slow parts of a step, which compile and install the policies.
func (e *enforcer) publishPlan(v view, read revisions) {
	old := e.plan.Load()
	if !e.changed.catalog && old.read != nil && *old.read == read && !e.changed.referred[policy.KindNode] {
		return
	}

	e.plan.Store(&plan{
		read: &read, policies: e.state.policies, replaced: make(chan struct{}),
		concernsAll: e.selectsNode(v) || slices.ContainsFunc(e.state.policies, authenticates),
	})
	close(old.replaced)
}

// leavesAlone waits until the enforcer has read the known policies, and reports whether none
// concerns a pod. It is safe for concurrent use.
func (e *enforcer) leavesAlone(ctx context.Context, pod policy.End, known revisions) bool {
	for {
		p := e.plan.Load()
		if p.read != nil && p.read.documents >= known.documents && p.read.routes >= known.routes {
			return !p.concernsAll && len(policy.Selecting(p.policies, &pod)) == 0
		}

		select {
		case <-p.replaced:
		case <-ctx.Done():
			return false
		}
	}
}
