package hostservices

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/datapath"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/observe/api"
)

const (
	// etcdTimeout limits a change of a Service.
	etcdTimeout = 5 * time.Second
	// responseTimeout limits the wait for a first health check.
	responseTimeout = 20 * time.Second
)

// Handle registers the handlers of "service expose", "unexpose" and "exposed".
func (m *Manager) Handle(mux *http.ServeMux) {
	mux.HandleFunc("GET "+api.PathHostServices, func(w http.ResponseWriter, _ *http.Request) {
		api.Answer(w, m.list(), nil)
	})
	mux.HandleFunc("POST "+api.PathHostServices, func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), responseTimeout)
		defer cancel()
		var wanted []api.HostService
		err := api.Decode(r, &wanted)
		if err == nil {
			err = m.expose(ctx, wanted)
		}
		if err != nil {
			api.Answer(w, nil, err)
			return
		}
		api.Answer(w, m.await(ctx, wanted), nil)
	})
	mux.HandleFunc("DELETE "+api.PathHostServices+"/{namespace}/{name}", func(w http.ResponseWriter, r *http.Request) {
		name := lb.Name{Namespace: r.PathValue("namespace"), Name: r.PathValue("name")}
		api.Answer(w, struct{}{}, m.unexpose(name, r.URL.Query().Get("grace")))
	})
}

func (m *Manager) expose(ctx context.Context, wanted []api.HostService) error {
	if m.cfg.Services.Kubernetes || m.cfg.Node.Chained {
		return api.Conflict("service expose is for hosts without Kubernetes or another CNI plugin: " +
			"here, list the server's IP in an EndpointSlice instead; see docs/use/share.md#external-backends")
	}
	for !m.cfg.Synced() {
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			return api.Unavailable("the agent has not read its cluster's Services yet: check clustermesh status")
		}
	}
	m.editing.Lock()
	defer m.editing.Unlock()
	var specs []*spec
	for _, want := range wanted {
		s, err := m.prepare(want)
		if err != nil {
			return api.Invalid("service %.140s: %w", want.Service, err)
		}
		if slices.ContainsFunc(specs, func(other *spec) bool { return other.Service == s.Service }) {
			return api.Invalid("service %s is listed twice", s.Service)
		}
		specs = append(specs, s)
	}
	for _, s := range specs {
		err := m.declare(ctx, s, m.unusedPorts(s))
		if old := m.spec(s.name()); err == nil && old != nil && old.Export && !s.Export {
			err = m.deleteExport(ctx, s.name())
		}
		if err == nil {
			err = m.declareExport(ctx, s, true)
		}
		if err != nil {
			return api.Unavailable("write service %s to etcd: %w", s.Service, err)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.save(statefile.Write, specs...); err != nil {
		return err
	}
	for _, s := range specs {
		m.set(s)
	}
	return nil
}

// prepare resolves a request against the Services and the host's sockets.
func (m *Manager) prepare(want api.HostService) (*spec, error) {
	own, err := hostAddresses()
	if err != nil {
		return nil, err
	}
	d := m.declarations(lb.ParseName(want.Service))
	s, err := resolve(want, d, own)
	if err != nil {
		return nil, err
	}
	if service := d.generate(s, m.unusedPorts(s)); service != nil {
		if err := lb.CheckPorts(service.Ports); err != nil {
			return nil, err
		}
	}
	old := m.spec(s.name())
	for _, p := range s.Ports {
		socket := socketName(p.Protocol, p.HostPort)
		if was, decided := old.loopbackAt(socket); decided {
			s.Loopback[socket] = was
			continue
		}

		bound, _ := datapath.Listeners(p.Protocol, p.HostPort) // The health check reports an error.
		if len(s.Addresses) == 0 && onlyOnLoopback(bound, m.cfg.Node) {
			return nil, fmt.Errorf("port %s is open only on 127.0.0.1, and %s: make the server listen on this host's IP, "+
				"or accept that with --address 127.0.0.1", socket, api.LoopbackRisk)
		}
	}
	return s, nil
}

func hostAddresses() (own []netip.Addr, err error) {
	all, err := net.InterfaceAddrs()
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			own = append(own, p.Addr())
		}
	}
	return own, err
}

// unusedPorts returns the generated ports that s replaces: those that it lacks and no
// other node serves, and those that it renames. A host whose server is down adds its
// ports again.
func (m *Manager) unusedPorts(s *spec) []lb.ServicePort {
	d := m.declarations(s.name())
	if !d.generated() {
		return nil
	}
	used := map[string]bool{}
	for b := range m.cfg.Tables.EachBackendFrom(m.cfg.Tables.DB.ReadTxn(), m.cfg.Node.Cluster, s.name()) {
		for _, p := range b.Ports {
			used[p.Name] = used[p.Name] || b.Node != m.cfg.Node.Name
		}
	}
	return slices.DeleteFunc(slices.Clone(d.local.Ports), func(p lb.ServicePort) bool {
		for _, q := range s.Ports {
			if q.Protocol == p.Protocol && q.Port == p.Port {
				return q.Name == "" || q.Name == p.Name
			}
		}
		return used[p.Name]
	})
}

// declare updates the generated Service. It needs etcd only for a change. The caller
// must hold editing.
func (m *Manager) declare(ctx context.Context, s *spec, unused []lb.ServicePort) error {
	d := m.declarations(s.name())
	if d.generate(s, unused) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()
	err := m.cfg.Services.Edit(ctx, s.name(), func(stored *lb.Service) *lb.Service {
		d.local = stored
		return d.generate(s, unused)
	})
	for err == nil && m.declarations(s.name()).generate(s, nil) != nil && wait.Sleep(ctx, 10*time.Millisecond) {
		// The status is derived from the tables, which follow etcd.
	}
	return err
}

// republish writes the generated Services back after a loss of etcd's data. The tables
// still have them, but a host that joins later would not. The caller must hold editing.
func (m *Manager) republish(ctx context.Context, s *spec) error {
	if !m.cfg.Held() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()

	d := m.declarations(s.name())
	if !d.generated() {
		d.local = nil
	}

	for _, held := range []*lb.Service{d.local, d.derived} {
		if held == nil {
			continue
		}

		err := m.cfg.Services.Edit(ctx, held.Name, func(stored *lb.Service) *lb.Service {
			if stored != nil {
				return nil
			}
			return held
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// await returns the state of the services once their workers have seen them.
func (m *Manager) await(ctx context.Context, wanted []api.HostService) []api.HostServiceStatus {
	pending := func(want api.HostService) bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		w := m.workers[want.Service]
		return w != nil && w.pending
	}
	for slices.ContainsFunc(wanted, pending) {
		if !wait.Sleep(ctx, 20*time.Millisecond) {
			break
		}
	}
	return slices.DeleteFunc(m.list(), func(s api.HostServiceStatus) bool {
		return !slices.ContainsFunc(wanted, func(want api.HostService) bool { return want.Service == s.Service })
	})
}

func (m *Manager) unexpose(name lb.Name, period string) error {
	grace, err := time.ParseDuration(period)
	if err != nil || grace < 0 {
		return api.Invalid("grace period %q: want a duration such as 30s", period)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.specs[name.String()]
	if old == nil {
		return api.Missing("this host does not expose %s: see clustermesh service exposed", name)
	}
	s := *old
	s.Until = time.Now().Add(grace)
	m.set(&s)
	if err := m.save(statefile.Save); err != nil { // A full disk must not keep a port open.
		return api.Unavailable("%s is being removed, but would return if the agent restarted now: %w", name, err)
	}
	return nil
}
