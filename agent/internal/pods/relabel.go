package pods

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// relabelRetryInterval is the retry interval for allocating the identity of a
// pod's new labels.
var relabelRetryInterval = 5 * time.Second // a variable for tests

// relabeler applies changes of Kubernetes pods' labels and owners to their
// endpoints.
type relabeler struct {
	queue      *relabelQueue
	registry   *registry
	identities *identitySource
	kubernetes kubernetes
	log        *slog.Logger
}

// Relabel queues a Kubernetes pod's current labels. If they changed, Run updates
// the pod's identity without interrupting traffic. Relabel does not block and
// may be called for every pod at startup. Non-Kubernetes endpoints are
// unaffected.
func (p *Pods) Relabel(namespace, name string, labels identity.Labels) {
	p.relabeler.enqueue(namespace, name, labels)
}

func (r *relabeler) enqueue(namespace, name string, labels identity.Labels) {
	r.queue.put(namespace+"/"+name, withNamespace(labels, namespace))
}

// followLabels updates the identities of endpoints whose labels have changed,
// until ctx is done.
func (r *relabeler) followLabels(ctx context.Context) error {
	for {
		var again <-chan time.Time
		if !r.relabelAll(ctx) {
			again = time.After(relabelRetryInterval)
		}
		select {
		case <-r.queue.wake:
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// relabelAll processes the queued labels, and reports whether all succeeded.
func (r *relabeler) relabelAll(ctx context.Context) bool {
	queued := r.queue.list()
	release := r.announce(ctx, queued)
	defer release()

	all := true
	for id, labels := range queued {
		if err := r.relabel(ctx, id, labels); err != nil && ctx.Err() == nil {
			all = false
			if r.queue.fail(id, labels, err) {
				r.log.Warn("failed to update a pod's identity after a label change; will retry",
					"endpoint", id, "error", err)
			}
		}
	}
	return all
}

func (r *relabeler) relabel(ctx context.Context, id string, labels identity.Labels) error {
	if err := errors.Join(r.updateWorkload(id), r.updateSidecar(id)); err != nil {
		return err
	}
	ep, ok := r.registry.get(id)
	if !ok || ep.Sandbox == "" || maps.Equal(ep.Labels, labels) {
		r.queue.done(id, labels)
		return nil
	}
	number, err := r.identities.allocate(ctx, labels)
	if err != nil {
		return err
	}
	return r.registry.switchIdentity(ctx, ep, labels, number)
}

// switchIdentity gives an endpoint new labels and their identity, for which the
// caller holds a reference. It releases the old identity, or the new one if the
// endpoint is gone.
func (r *registry) switchIdentity(
	ctx context.Context, old identity.Endpoint, labels identity.Labels, number identity.Number,
) error {
	r.mu.Lock()
	ep, ok := r.byID[old.ID()]
	if !ok || ep.Sandbox != old.Sandbox {
		r.mu.Unlock()
		r.identities.release(ctx, labels)
		return nil
	}
	former := ep.Labels
	r.cfg.Log.Info("pod labels changed", "endpoint", ep.ID(), "labels", labels.String(), "identity", number,
		"before", ep.Identity)
	ep.Labels = labels
	ep.Identity = number
	r.byID[ep.ID()] = ep
	r.relabels.done(ep.ID(), labels) // before the row becomes visible
	err := r.insertRow(ep)
	r.save()
	r.mu.Unlock()
	r.identities.release(ctx, former)
	return err
}

// relabelQueue holds the labels that wait for an identity, by endpoint ID. It has
// its own lock, because registry.mu is held while interfaces are created. It is
// safe for concurrent use.
type relabelQueue struct {
	// wake is signaled when there is work.
	wake chan struct{}

	mu      sync.Mutex
	pending map[string]pendingLabels
}

type pendingLabels struct {
	labels identity.Labels
	err    error // from the last attempt
}

func newRelabelQueue() *relabelQueue {
	return &relabelQueue{wake: make(chan struct{}, 1), pending: map[string]pendingLabels{}}
}

func (r *relabelQueue) put(id string, labels identity.Labels) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pending[id] = pendingLabels{labels: labels}
	wait.Notify(r.wake)
}

func (r *relabelQueue) drop(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.pending, id)
}

func (r *relabelQueue) list() map[string]identity.Labels {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[string]identity.Labels{}
	for id, w := range r.pending {
		all[id] = w.labels
	}
	return all
}

// done removes labels that have been applied, unless they have changed again.
func (r *relabelQueue) done(id string, labels identity.Labels) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if maps.Equal(r.pending[id].labels, labels) {
		delete(r.pending, id)
	}
}

// fail records why labels could not be applied. It returns true for the first
// failure.
func (r *relabelQueue) fail(id string, labels identity.Labels, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, ok := r.pending[id]
	if !ok || !maps.Equal(now.labels, labels) {
		return false
	}
	r.pending[id] = pendingLabels{labels: labels, err: err}
	return now.err == nil
}

// problems describes the pods that still have the identity of their old labels.
func (r *relabelQueue) problems() (problems problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.pending)) {
		if failed := r.pending[id].err; failed != nil {
			problems = append(problems, problem.New(problem.PodNetwork,
				"endpoint %s still has the identity of its old labels: %v", id, failed).
				About(problem.Pod, id))
		}
	}
	return problems
}
