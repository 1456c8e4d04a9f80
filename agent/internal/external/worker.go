package external

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
)

const (
	// probeInterval is also a probe's timeout. After maxFailures in a row, a
	// forwarder gets no new connections.
	probeInterval = time.Second
	maxFailures   = 3
	// maxProbedPorts limits the ports of one probe.
	maxProbedPorts = 8
	// putTimeout limits the wait for a new forwarder's identity and policies.
	putTimeout = 15 * time.Second
	// retryDelay follows a failed creation, which may have written to etcd.
	retryDelay = 10 * time.Second
)

// job is a worker's instruction.
type job struct {
	target
	// every is the time between attempts to create the forwarder.
	every time.Duration
	// silent is the result of isSilent.
	silent bool
}

// worker creates and updates one forwarder. It has its own goroutine, because probes
// and etcd can take seconds.
type worker struct {
	cfg  *Config
	job  atomic.Pointer[job]
	wake chan struct{}
	// stop returns once the goroutine has.
	stop func()
	// report gets the result of each write.
	report   func(error)
	failures int
}

func startWorker(ctx context.Context, cfg *Config, j job, report func(error)) *worker {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	w := &worker{cfg: cfg, wake: make(chan struct{}, 1), stop: func() { cancel(); running.Wait() }, report: report}
	w.job.Store(&j)
	running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			j := w.job.Load()
			w.step(ctx, j)
			wait.SleepOrWake(ctx, j.every-time.Since(began), w.wake)
		}
	})
	return w
}

func (w *worker) update(j job) {
	if old := w.job.Swap(&j); !reflect.DeepEqual(old, &j) {
		wait.Notify(w.wake)
	}
}

func (w *worker) step(ctx context.Context, j *job) {
	t := w.cfg.Directory.Tables
	row, _, exists := t.Endpoints.Get(t.DB.ReadTxn(), t.Endpoints.ByKey(j.name.String()))
	if !exists && !j.onHost && !j.silent && !w.probe(ctx, j.endpoint(false)) {
		return
	}
	// A host-network pod has its own readiness probe.
	reached := j.onHost || (exists && row.Object.State == identity.EndpointReady)
	ep, err := w.put(ctx, j.endpoint(reached))
	if err != nil && !exists {
		wait.Sleep(ctx, retryDelay)
	}
	if err != nil || j.onHost {
		return
	}
	w.failures++
	if w.probe(ctx, ep) {
		w.failures = 0
	}
	if reaches := w.failures == 0 || (reached && w.failures < maxFailures); reaches != reached && ctx.Err() == nil {
		w.cfg.Log.Info("an external backend's reachability changed", "forwarder", j.name, "reachable", reaches)
		_, _ = w.put(ctx, j.endpoint(reaches)) // It is reported, and repeated by the next step.
	}
}

func (w *worker) put(ctx context.Context, want identity.Endpoint) (identity.Endpoint, error) {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	ep, err := w.cfg.Pods.PutForwarder(ctx, want)
	w.report(err)
	return ep, err
}

// probe reports whether any TCP port accepts connections. UDP has no handshake, so
// without a TCP port, a reset from the same port number proves the path.
func (w *worker) probe(ctx context.Context, ep identity.Endpoint) bool {
	ctx, cancel := context.WithTimeout(ctx, probeInterval)
	defer cancel()
	ports := slices.DeleteFunc(slices.Clone(ep.Forwards), func(f identity.Forward) bool { return f.Protocol == l4.UDP })
	if len(ports) == 0 {
		ports = ep.Forwards
	}
	var probes sync.WaitGroup
	var reached atomic.Bool
	for _, f := range ports[:min(len(ports), maxProbedPorts)] {
		probes.Go(func() {
			if err := w.cfg.Probe(ctx, ep, f.To); err == nil || (f.Protocol == l4.UDP && errors.Is(err, syscall.ECONNREFUSED)) {
				reached.Store(true)
				cancel()
			}
		})
	}
	probes.Wait()
	return reached.Load()
}
