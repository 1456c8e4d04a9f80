package agent

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/problems"
	"causeway/agent/internal/resources"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/reconcile"
	"causeway/internal/companion"
)

// A part is one feature of the agent. Its first paragraph of fields has its
// dependencies, which wire sets, and the others have its state.
//
// Start is the constructor. The dependencies are finished when it is called, and the state
// is finished when it returns, so wire passes that on by value. A part never refers to a
// later one: what it needs from one is a [callback]. Before using one, try a second part
// further down, as in xds.go, or an argument of a task that the later part starts, as in
// history.go. probes.go shows a callback that is passed to require.
type part interface {
	// Start creates or restores the part's state, and registers its tasks,
	// problems, metrics and API handlers with r. If it fails, it must release
	// the resources that it has acquired, because Close is not called.
	Start(ctx context.Context, r *runner) error
	// Close releases the part's resources after all tasks have returned. Kernel
	// state and companion processes stay, so that traffic keeps flowing.
	Close() error
}

// noClose is embedded by parts that have nothing to release.
type noClose struct{}

func (noClose) Close() error { return nil }

// A task runs until ctx is done, or until it has no more work. An error stops
// all tasks.
type task = func(ctx context.Context) error

// runner runs parts, and collects their registrations.
type runner struct {
	// problems has the checks from which the status gets its problems.
	problems problems.Table
	// reconcilers has the prune callbacks.
	reconcilers reconcile.Group
	// api has the routes of the local API, and the sections of the responses that
	// span features.
	api sections.Registry
	// metrics has the collectors of parts. It is served on /metrics.
	metrics *prometheus.Registry
	// resources has the sources that ReportResources has registered.
	resources resources.Monitor

	ctx      context.Context
	tasks    *errgroup.Group
	pending  []task
	required []requirement
	started  []part
	// err is that of the part that has failed to start.
	err error
}

// runParts calls wire, which starts the parts, and then runs their tasks until ctx
// is done or one fails. When all tasks have returned, it closes the parts that have
// started, in reverse order. It returns the first error of a Start or a task,
// joined with the errors of Close.
func runParts(ctx context.Context, wire func(*runner)) (err error) {
	r := &runner{metrics: prometheus.NewRegistry()}
	r.tasks, r.ctx = errgroup.WithContext(ctx)

	defer func() {
		for _, p := range slices.Backward(r.started) {
			err = errors.Join(err, p.Close())
		}
	}()

	wire(r)
	if r.err != nil {
		return r.abort(r.err)
	}
	for _, c := range r.required {
		if err := c.check(); err != nil {
			return r.abort(err)
		}
	}

	for _, t := range r.pending {
		r.GoNow(t)
	}
	return r.tasks.Wait()
}

// start starts a part, and returns it so that later parts can take its state.
//
// Once a part has failed, start skips the rest, and runParts returns the error. The
// state of those is zero, so the caller may copy it but must not use it.
func start[P part](r *runner, p P) P {
	if r.err != nil {
		return p
	}

	r.err = p.Start(r.ctx, r)
	if r.err == nil {
		r.started = append(r.started, p)
	}
	return p
}

// abort cancels the running tasks, and waits for them. If one of them has failed and
// so interrupted the startup, it returns that error in place of err.
func (r *runner) abort(err error) error {
	r.tasks.Go(func() error { return err })
	return r.tasks.Wait()
}

// Go runs tasks once all parts have started. Call it only from Start.
func (r *runner) Go(tasks ...task) { r.pending = append(r.pending, tasks...) }

// GoNow runs a task immediately, so the task must not use a callback that is
// not set yet. If it fails, the context of the remaining Start calls is canceled.
func (r *runner) GoNow(t task) { r.tasks.Go(func() error { return t(r.ctx) }) }

// infallible turns a function that cannot fail into a task.
func infallible(run func(ctx context.Context)) task {
	return func(ctx context.Context) error {
		run(ctx)
		return nil
	}
}

// awaitClosed waits until c is closed. It returns false if ctx is done first.
func awaitClosed(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// bundleLog adds a companion's log file to support bundles, under the given name.
func (r *runner) bundleLog(name, path string) {
	r.api.AddToBundle(func(_ context.Context, b *sections.Bundle) {
		b.AddLog(name, path)
		b.AddLog("previous-"+name, companion.Log{Path: path}.Previous())
	})
}
