// Package hostservices makes the host's own servers backends: "service expose".
//
// It owns their file and health checks, and the Services that it generates for them.
// Each is a forwarder of package pods. It must not carry traffic, which continues
// without the agent.
package hostservices

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"causeway/agent/internal/pods"
	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/validate"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
)

// Config holds the dependencies of a Manager.
type Config struct {
	Node     identity.Node
	Tables   *table.Tables
	Pods     *pods.Pods
	Services *services.Declarer
	// Synced reports whether the tables have the cluster's Services, and Connected
	// whether its etcd is available.
	Synced, Connected func() bool
	// Held reports whether the tables have entries that the cluster's etcd has lost.
	Held func() bool
	// PeersSynced reports whether the tables have all peers' Services.
	PeersSynced func() bool
	File        string
	Log         *slog.Logger
}

// Manager runs a worker for each host service.
type Manager struct {
	cfg Config
	// added is signaled when a worker needs to be started.
	added chan struct{}
	// editing serializes the changes of Services, so that no worker restores the ports
	// that a request removes. It is locked before mu.
	editing sync.Mutex

	mu      sync.Mutex
	specs   map[string]*spec
	workers map[string]*worker
}

// New restores the host services from their file. Pods must have been restored.
func New(cfg Config) (*Manager, error) {
	m := &Manager{cfg: cfg, added: make(chan struct{}, 1), specs: map[string]*spec{}, workers: map[string]*worker{}}
	var saved []spec
	if _, err := statefile.Load("host-services.json", cfg.File, cfg.Log, statefile.JSON(&saved)); err != nil {
		return nil, err
	}
	for _, s := range saved {
		m.set(&s)
	}
	return m, nil
}

// set records a spec and wakes its worker. The caller must hold mu.
func (m *Manager) set(s *spec) {
	m.specs[s.Service] = s
	if m.workers[s.Service] == nil {
		m.workers[s.Service] = newWorker(m, s.name())
		wait.Notify(m.added)
	}
	m.workers[s.Service].pending = true
	wait.Notify(m.workers[s.Service].wake)
}

// save writes the file as it is after setting the changed specs. The caller must
// hold mu.
func (m *Manager) save(write func(string, []byte) error, changed ...*spec) error {
	specs := maps.Clone(m.specs)
	for _, s := range changed {
		specs[s.Service] = s
	}
	all := []*spec{}
	for _, name := range slices.Sorted(maps.Keys(specs)) {
		all = append(all, specs[name])
	}
	data, err := json.Marshal(all)
	if err == nil {
		err = write(m.cfg.File, data)
	}
	if err != nil {
		return fmt.Errorf("save the host services: %w", err)
	}
	return nil
}

func (m *Manager) spec(name lb.Name) *spec {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.specs[name.String()]
}

// Run runs the workers until ctx is done.
func (m *Manager) Run(ctx context.Context) error {
	for _, ep := range m.cfg.Pods.Forwarders() {
		name := lb.Name{Namespace: ep.Namespace, Name: ep.Service}
		if ep.Service != "" && (m.spec(name) == nil || ep.Name != m.endpointName(name)) {
			if err := m.cfg.Pods.DeleteForwarder(ctx, ep.ID()); err != nil {
				m.cfg.Log.Warn("failed to remove a stale host service", "endpoint", ep.ID(), "error", err)
			}
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.added:
		}
		m.mu.Lock()
		for _, w := range m.workers {
			if !w.started {
				w.started = true
				running.Go(func() { w.run(ctx) })
			}
		}
		m.mu.Unlock()
	}
}

// endpointName is SERVICE-NODE, with a dot instead if that is too long for a DNS label.
func (m *Manager) endpointName(service lb.Name) string {
	if name := service.Name + "-" + m.cfg.Node.Name; validate.Name("name", name) == nil {
		return name
	}
	return service.Name + "." + m.cfg.Node.Name
}

func (m *Manager) declarations(name lb.Name) (d declarations) {
	read := m.cfg.Tables.DB.ReadTxn()
	d.exports, d.partial = map[string]lb.Export{}, !m.cfg.PeersSynced()
	for _, s := range m.cfg.Tables.ServicesNamed(read, lb.DerivedName(name)) {
		if s.Cluster == m.cfg.Node.Cluster {
			d.derived = &s
		} else if export, ok := s.Export(); ok {
			d.exports[s.Cluster] = export
		}
	}

	for b := range m.cfg.Tables.EachBackendFrom(read, m.cfg.Node.Cluster, lb.DerivedName(name)) {
		d.served = d.served || b.Node != m.cfg.Node.Name
	}

	for _, s := range m.cfg.Tables.ServicesNamed(read, name) {
		if s.Cluster == m.cfg.Node.Cluster {
			d.local = &s
		} else if s.Global {
			d.peers = append(d.peers, s)
		}
	}
	return d
}

func (m *Manager) list() []api.HostServiceStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := []api.HostServiceStatus{}
	for _, name := range slices.Sorted(maps.Keys(m.specs)) {
		status := m.workers[name].status
		status.HostService = m.specs[name].HostService
		if !m.specs[name].Until.IsZero() {
			status.State = identity.EndpointTerminating
		}
		all = append(all, status)
	}
	return all
}

// Problems describes the host services that fail for some or all clients.
func (m *Manager) Problems() (problems problem.List) {
	for _, s := range m.list() {
		if s.Problem != "" {
			problems = append(problems, problem.New(problem.HostService, "host service %s: %s", s.Service, s.Problem).
				About(problem.Service, s.Service).
				Degrading())
		}
	}
	return problems
}
