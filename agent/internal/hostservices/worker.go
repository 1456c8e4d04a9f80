package hostservices

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// propagationDelay is how long clients may still choose a withdrawn backend.
const propagationDelay = 2 * time.Second

// worker reconciles one host service, so that a slow server delays no other.
type worker struct {
	m    *Manager
	name lb.Name
	wake chan struct{}

	// Manager.mu guards these. pending means that status predates the spec.
	started, pending bool
	status           api.HostServiceStatus

	// ep is the desired endpoint.
	ep       identity.Endpoint
	failures map[identity.Family]int
	// withdrawn is when it stopped being a backend, during a removal.
	withdrawn time.Time
}

// newWorker continues with the previous agent's state, so that a restart changes
// no backend.
func newWorker(m *Manager, name lb.Name) *worker {
	w := &worker{m: m, name: name, wake: make(chan struct{}, 1), failures: map[identity.Family]int{}}
	w.ep = identity.Endpoint{
		Namespace: name.Namespace, Name: m.endpointName(name), Service: name.Name, Workload: "HostService/" + name.Name,
		State: identity.EndpointNotReady,
	}
	if old, ok := w.current(); ok {
		w.ep.State = old.State
		w.ep.Serves = old.Serves
	}
	w.status = api.HostServiceStatus{Endpoint: w.ep.ID(), State: w.ep.State}
	return w
}

func (w *worker) current() (identity.Endpoint, bool) {
	t := w.m.cfg.Tables
	row, _, ok := t.Endpoints.Get(t.DB.ReadTxn(), t.Endpoints.ByKey(w.ep.ID()))
	if !ok || row.Object.Service != w.name.Name {
		return identity.Endpoint{}, false
	}
	return row.Object, true
}

func (w *worker) run(ctx context.Context) {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-ticker.C:
		}
		if s := w.m.spec(w.name); s.Until.IsZero() {
			w.withdrawn = time.Time{}
			if status := w.serve(ctx, s); ctx.Err() == nil {
				w.report(s, status)
			}
		} else if w.drain(ctx, s) {
			return
		}
	}
}

// serve updates the forwarder, its readiness and the Service.
func (w *worker) serve(ctx context.Context, s *spec) api.HostServiceStatus {
	cfg := w.m.cfg
	status := api.HostServiceStatus{Endpoint: w.ep.ID(), State: identity.EndpointNotReady}
	if _, exists := w.current(); !exists && !cfg.Synced() {
		status.Problem = "waiting for this cluster's etcd"
		return status
	}
	d := w.m.declarations(w.name)
	var families []identity.Family
	w.ep.Labels = s.labels()
	w.ep.Forwards = nil
	for i, cidr := range cfg.Node.PodCIDRs {
		family := identity.FamilyOf(cidr.Addr())
		w.ep.Forwards = append(w.ep.Forwards, s.forwards(cfg.Node, family)...)
		// A peer's Service may be unknown for a while after a restart.
		if d.hasFamily(family) || slices.Contains(w.ep.Serves, family) || (d.local == nil && i == 0) {
			families = append(families, family)
			status.Forwards = append(status.Forwards, s.forwards(cfg.Node, family)...)
		}
	}
	_, err := cfg.Pods.PutForwarder(ctx, w.ep)
	if ep, exists := w.current(); exists {
		unhealthy := w.checkAll(ctx, s, ep, families)
		if ctx.Err() != nil {
			return status // An interrupted check says nothing about the server.
		}
		w.ep.Labels = ep.Labels // New ones may be waiting for etcd.
		now, failed := cfg.Pods.PutForwarder(ctx, w.ep)
		status.State, status.IPs, err = now.State, ep.Addresses(), cmp.Or(err, failed, unhealthy)
	}
	if cfg.Synced() {
		err = cmp.Or(err, w.keepService(ctx, s))
		var fatal bool
		status.Problem, fatal = w.m.declarations(w.name).mismatch(s)
		if fatal {
			status.State = identity.EndpointNotReady
		}
	}
	if err != nil {
		status.Problem = err.Error()
	}
	return status
}

// keepService follows the peers' port names, and restores a lost Service.
func (w *worker) keepService(ctx context.Context, s *spec) error {
	if !w.m.cfg.Connected() || !w.m.editing.TryLock() { // Health checks must not wait.
		return nil
	}
	defer w.m.editing.Unlock()
	if w.m.spec(w.name) != s {
		return nil
	}
	if err := w.m.republish(ctx, s); err != nil {
		return fmt.Errorf("restore its Service: %w", err)
	}
	if err := w.m.declare(ctx, s, nil); err != nil {
		return fmt.Errorf("update its Service: %w", err)
	}
	if err := w.m.declareExport(ctx, s, false); err != nil {
		return fmt.Errorf("update its export: %w", err)
	}
	return nil
}

// checkAll updates the readiness in w.ep, and returns why a family is not served.
func (w *worker) checkAll(ctx context.Context, s *spec, ep identity.Endpoint, families []identity.Family) (problem error) {
	results := make([]error, len(families))
	var checks sync.WaitGroup
	for i, family := range families {
		checks.Go(func() { results[i] = check(ctx, s, ep, s.forwards(w.m.cfg.Node, family)) })
	}
	checks.Wait()
	var serves []identity.Family
	for i, family := range families {
		err := results[i]
		w.failures[family]++
		if err == nil {
			w.failures[family] = 0
		}
		switch {
		case err == nil,
			slices.Contains(w.ep.Serves, family) && w.failures[family] < failureThreshold && !errors.Is(err, errNoListener):
			serves = append(serves, family)
		case i > 0 || family == identity.IPv6:
			problem = cmp.Or(problem, fmt.Errorf("for %s clients, %w", family, err))
		default:
			problem = err
		}
	}
	w.ep.Serves = serves
	w.ep.State = identity.EndpointReady
	if len(serves) == 0 {
		w.ep.State = identity.EndpointNotReady
	}
	return problem
}

// report publishes the result of a pass, and saves what it has learned.
func (w *worker) report(s *spec, status api.HostServiceStatus) {
	m := w.m
	learned := *s
	if d := m.declarations(w.name); d.local != nil {
		learned.Applied = d.applied()
	}
	if slices.Contains(w.ep.Serves, identity.IPv4) && len(s.Addresses) == 0 {
		learned.Loopback = map[string]bool{}
		for _, p := range s.Ports {
			socket := socketName(p.Protocol, p.HostPort)
			learned.Loopback[socket] = s.Loopback[socket]
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if status.State != w.status.State || status.Problem != w.status.Problem {
		m.cfg.Log.Info("host service changed", "service", s.Service, "state", status.State, "problem", status.Problem)
	}
	w.status = status
	w.pending = m.specs[s.Service] != s
	if !w.pending && (learned.Applied != s.Applied || !maps.Equal(learned.Loopback, s.Loopback)) {
		m.specs[s.Service] = &learned
		_ = m.save(statefile.Save) // It is retried, and reported in the status.
	}
}

// drain takes the next step of a removal, and reports whether that is complete.
func (w *worker) drain(ctx context.Context, s *spec) bool {
	m := w.m
	w.ep.State = identity.EndpointTerminating
	w.ep.Serves = nil
	if w.withdrawn.IsZero() {
		w.withdrawn = time.Now()
	}
	if ep, exists := w.current(); exists {
		ep.State = w.ep.State
		ep.Serves = nil
		_, err := m.cfg.Pods.PutForwarder(ctx, ep)
		open, failed := host.ForwardedConnections(ep)
		if time.Now().Before(s.Until) && (open > 0 || failed != nil || time.Since(w.withdrawn) < propagationDelay) {
			return false
		}
		if err := errors.Join(err, m.cfg.Pods.DeleteForwarder(ctx, ep.ID())); err != nil {
			m.cfg.Log.Warn("failed to clean up a host service", "service", s.Service, "error", err)
		}
	}
	w.deleteUnusedService(ctx, s)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.specs[s.Service] != s {
		return false // exposed again meanwhile
	}
	delete(m.specs, s.Service)
	delete(m.workers, s.Service)
	_ = m.save(statefile.Save) // as in report
	return true
}

// deleteUnusedService deletes a generated Service and an export that no other host
// serves. A host whose server is down restores them.
func (w *worker) deleteUnusedService(ctx context.Context, s *spec) {
	m := w.m
	cfg := w.m.cfg
	m.editing.Lock()
	defer m.editing.Unlock()
	if m.spec(w.name) != s || !cfg.Connected() {
		return
	}
	for b := range cfg.Tables.EachBackendFrom(cfg.Tables.DB.ReadTxn(), cfg.Node.Cluster, w.name) {
		if b.Node != cfg.Node.Name {
			return
		}
	}

	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()

	err := m.deleteExport(ctx, w.name)
	if err == nil && m.declarations(w.name).generated() {
		err = cfg.Services.Delete(ctx, w.name)
	}
	if err != nil {
		cfg.Log.Warn("failed to delete an unused Service; run clustermesh service delete", "service", s.Service, "error", err)
	}
}
