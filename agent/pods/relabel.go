package pods

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/identity"
)

// relabelPause is the retry interval for allocating the identity of a pod's new
// labels.
var relabelPause = 5 * time.Second // a variable for tests

// Relabel queues a Kubernetes pod's current labels. If they changed, Run updates
// the pod's identity without interrupting traffic. Relabel does not block and
// may be called for every pod at startup. Non-Kubernetes endpoints are
// unaffected.
func (p *Pods) Relabel(namespace, name string, labels identity.Labels) {
	p.relabels.put(namespace+"/"+name, withNamespace(labels, namespace))
}

// followLabels updates the identities of endpoints whose labels have changed,
// until ctx is done.
func (p *Pods) followLabels(ctx context.Context) error {
	for {
		var again <-chan time.Time
		if !p.relabelAll(ctx) {
			again = time.After(relabelPause)
		}
		select {
		case <-p.relabels.more:
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// relabelAll processes the queued labels, and reports whether all succeeded.
func (p *Pods) relabelAll(ctx context.Context) bool {
	all := true
	for id, labels := range p.relabels.list() {
		if err := p.relabel(ctx, id, labels); err != nil && ctx.Err() == nil {
			all = false
			if p.relabels.fail(id, labels, err) {
				p.cfg.Log.Warn("failed to update a pod's identity after a label change; will retry",
					"endpoint", id, "error", err)
			}
		}
	}
	return all
}

func (p *Pods) relabel(ctx context.Context, id string, labels identity.Labels) error {
	if err := p.updateWorkload(id); err != nil {
		return err
	}
	ep, ok := p.get(id)
	if !ok || ep.Sandbox == "" || maps.Equal(ep.Labels, labels) {
		p.relabels.done(id, labels)
		return nil
	}
	number, err := p.allocate(ctx, labels)
	if err != nil {
		return err
	}
	return p.switchIdentity(ctx, ep, labels, number)
}

// switchIdentity gives an endpoint new labels and their identity, for which the
// caller holds a reference. It releases the old identity, or the new one if the
// endpoint is gone.
func (p *Pods) switchIdentity(
	ctx context.Context, old identity.Endpoint, labels identity.Labels, number identity.Number,
) error {
	p.mu.Lock()
	ep, ok := p.byID[old.ID()]
	if !ok || ep.Sandbox != old.Sandbox {
		p.mu.Unlock()
		p.release(ctx, labels)
		return nil
	}
	former := ep.Labels
	p.cfg.Log.Info("pod labels changed", "endpoint", ep.ID(), "labels", labels.String(), "identity", number,
		"before", ep.Identity)
	ep.Labels, ep.Identity = labels, number
	p.byID[ep.ID()] = ep
	p.relabels.done(ep.ID(), labels) // before the row becomes visible
	err := p.insert(ep)
	if failed := p.save(); failed != nil {
		// The source reports the labels again after a restart.
		p.cfg.Log.Error("failed to save a pod's new labels; they will be lost on restart",
			"endpoint", ep.ID(), "error", failed)
	}
	p.mu.Unlock()
	p.release(ctx, former)
	return err
}

// relabels holds the labels that wait for an identity, by endpoint ID. It has
// its own lock, because Pods.mu is held while interfaces are created. It is
// safe for concurrent use.
type relabels struct {
	// more is signaled when there is work.
	more chan struct{}

	mu     sync.Mutex
	wanted map[string]relabelling
}

type relabelling struct {
	labels identity.Labels
	err    error // from the last attempt
}

func newRelabels() relabels {
	return relabels{more: make(chan struct{}, 1), wanted: map[string]relabelling{}}
}

func (r *relabels) put(id string, labels identity.Labels) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted[id] = relabelling{labels: labels}
	select {
	case r.more <- struct{}{}:
	default:
	}
}

func (r *relabels) drop(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.wanted, id)
}

func (r *relabels) list() map[string]identity.Labels {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := map[string]identity.Labels{}
	for id, w := range r.wanted {
		all[id] = w.labels
	}
	return all
}

// done removes labels that have been applied, unless they have changed again.
func (r *relabels) done(id string, labels identity.Labels) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if maps.Equal(r.wanted[id].labels, labels) {
		delete(r.wanted, id)
	}
}

// fail records why labels could not be applied. It returns true for the first
// failure.
func (r *relabels) fail(id string, labels identity.Labels, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, ok := r.wanted[id]
	if !ok || !maps.Equal(now.labels, labels) {
		return false
	}
	r.wanted[id] = relabelling{labels: labels, err: err}
	return now.err == nil
}

// problems describes the pods that still have the identity of their old labels.
func (r *relabels) problems() (problems []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.wanted)) {
		if failed := r.wanted[id].err; failed != nil {
			problems = append(problems, fmt.Sprintf("endpoint %s still has the identity of its old labels: %v",
				id, failed))
		}
	}
	return problems
}
