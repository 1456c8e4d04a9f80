package datapath

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb"
)

// FrontendMap holds the service addresses and ports that are translated for
// local sockets and external packets. It shares state with a [TargetMap], and
// is safe for concurrent use.
type FrontendMap struct{ b *balancer }

// Update directs connections to the frontend to its port's targets, honoring
// f.Split, cluster affinity and session affinity. With L7 or an L7Target, they go to
// the node's proxy while it is listening, unless f is Draining. External clients
// must match f.Sources.
// See also [lb.Frontend.ProxyOnly].
func (m *FrontendMap) Update(_ context.Context, f lb.Frontend) error {
	if f.ProxyOnly() {
		f = withoutBackends(f)
	}

	key, err := frontendKey(f.FrontendKey)
	if err != nil {
		return fmt.Errorf("frontend of %s: %w", f.ServicePort, err)
	}

	affinity, err := toAffinity(f.Affinity)
	if err != nil {
		return fmt.Errorf("frontend of %s: %w", f.ServicePort, err)
	}

	policy := bpfFrontend{
		Owner: f.ClusterID, Affinity: affinity, SessionSeconds: f.SessionAffinity,
		Flags: flagsOf(f),
	}
	policy.Split = splitKind(f.Split)
	if f.Draining {
		policy.Draining = 1
	}
	if f.Maglev && f.Outside {
		policy.Algorithm = uint8(bpfAlgorithmALGORITHM_MAGLEV)
	}

	sources, err := f.Sources.Ranges()
	if err != nil {
		return fmt.Errorf("frontend %s of %s: %w", f.FrontendKey, f.ServicePort, err)
	}

	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	if !f.Outside {
		if err := m.b.applyFrontend(key, policy, f); err != nil {
			return err
		}
		return m.b.applyWider(key, policy, f)
	}

	// Adding ranges first and removing them last never admits or rejects a
	// client that both the old and the new configuration treat otherwise. If a
	// range cannot be written, its clients are rejected.
	err = m.b.sources.add(key.bpfFrontendKey, sources)
	err = errors.Join(err, m.b.applyFrontend(key, policy, f))
	if now, ok := m.b.frontends[key]; !ok || now.Flags != policy.Flags {
		return err // The frontend was not written.
	}
	return errors.Join(err, m.b.sources.retain(key.bpfFrontendKey, sources))
}

func flagsOf(f lb.Frontend) (flags uint8) {
	for _, one := range []struct {
		flag bpfFrontendFlag
		set  bool
	}{
		{bpfFrontendFlagFRONTEND_L7, f.L7 && f.Protocol == l4.TCP && !f.Outside},
		{bpfFrontendFlagFRONTEND_L7TARGET, f.L7Target.IsValid() && f.Protocol == l4.TCP},
		{bpfFrontendFlagFRONTEND_ROUTED, f.Routed},
		{bpfFrontendFlagFRONTEND_POLICY_ONLY, f.PolicyOnly},
		{bpfFrontendFlagFRONTEND_SPLIT, f.Split != nil},
		{bpfFrontendFlagFRONTEND_SOURCES, f.Outside && f.Sources != ""},
		{bpfFrontendFlagFRONTEND_DELEGATES, f.Delegates},
		{bpfFrontendFlagFRONTEND_EXEMPTS_BACKENDS, f.ExemptsBackends},
	} {
		if one.set {
			flags |= uint8(one.flag)
		}
	}
	return flags
}

// applyFrontend writes a frontend after the split, Maglev table and session map
// that it uses. If those cannot be written, the frontend still works without them.
func (b *balancer) applyFrontend(key frontendID, policy bpfFrontend, f lb.Frontend) error {
	port := newPortID(f.ServicePort)
	svc, err := b.serviceOf(port)
	if err != nil {
		return err
	}

	old := b.frontends[key].Service
	errs := []error{b.dropExcluded(port, f.Excluded), b.setSplit(svc, f.Split), b.setL7Target(key, f.L7Target)}
	if sessions := b.maps.lazy[sessionsMap]; sessions != nil && policy.SessionSeconds > 0 {
		errs = append(errs, sessions.create())
	}
	if policy.maglev() {
		errs = append(errs, b.maglevs.addFrontend(key, svc, policy.Affinity))
	}

	errs = append(errs, b.setFrontend(key, policy, port))
	now := b.frontends[key]
	for _, id := range []uint32{old, svc.id} {
		if !now.maglev() || now.Service != id {
			errs = append(errs, b.maglevs.removeFrontend(key, id))
		}
	}
	return errors.Join(errs...)
}

// Delete stops translating new connections to the frontend.
func (m *FrontendMap) Delete(_ context.Context, f lb.Frontend) error {
	key, err := frontendKey(f.FrontendKey)
	if err != nil {
		return nil // An invalid key was never written.
	}
	m.b.mu.Lock()
	defer m.b.mu.Unlock()
	return m.b.deleteWithWider(key)
}

// LeadsTo reports whether the frontend directs connections to port's targets.
func (m *FrontendMap) LeadsTo(f lb.FrontendKey, port lb.PortKey) bool {
	key, err := frontendKey(f)
	if err != nil {
		return false
	}
	m.b.mu.Lock()
	defer m.b.mu.Unlock()
	svc := m.b.services[newPortID(port)]
	policy := m.b.frontends[key]
	return svc != nil && policy.Service == svc.id
}

// Selects reports whether a frontend directs all new connections to one cluster.
func (m *FrontendMap) Selects(f lb.FrontendKey, cluster uint8) bool {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	svc, policy := m.b.serviceAt(f)
	if svc == nil || policy.Flags&uint8(bpfFrontendFlagFRONTEND_SPLIT) == 0 {
		return false
	}
	if table := m.b.maglevs.byService[svc.id]; table != nil && table.rebuild != nil && !table.crowdedOut {
		return false // The table may still lead to another cluster.
	}

	candidates := m.b.splits.of(svc).candidates()
	return len(candidates) == 1 && candidates[0].owner == cluster
}

// LacksMaglev reports whether a port's Maglev table does not fit, so that its
// backends are chosen at random.
func (m *FrontendMap) LacksMaglev(port lb.PortKey) bool {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()
	svc := m.b.services[newPortID(port)]
	if svc == nil {
		return false
	}

	table := m.b.maglevs.byService[svc.id]
	return table != nil && table.crowdedOut
}

// MaglevShortage describes the ports for which LacksMaglev is true, if there are any.
// It does not wait for the balancer, which may have a long backlog.
func (m *FrontendMap) MaglevShortage() problem.List {
	lacking := m.b.maglevs.crowdedOut.Load()
	if lacking == 0 {
		return nil
	}

	return problem.List{problem.New(problem.ResourceExhausted,
		"the resource maglev-pages is full with %d Maglev tables, so %d more Service ports choose "+
			"backends at random, as \"clustermesh service list\" shows",
		int(m.b.maps.maglev.m.MaxEntries())/maglevPages, lacking).
		Fix("set %s to %s on Services that do not need Maglev",
			lb.AnnotationAlgorithm, lb.AlgorithmRandom).
		About(problem.Object, "maglev-pages").
		Degrading()}
}

// DeleteTo stops translating new connections to all frontends of a port.
func (m *FrontendMap) DeleteTo(port lb.PortKey) error {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	svc := m.b.services[newPortID(port)]
	if svc == nil {
		return nil
	}

	var errs []error
	for key, value := range m.b.frontends {
		if value.Service == svc.id {
			errs = append(errs, m.b.deleteWithWider(key))
		}
	}
	return errors.Join(errs...)
}

// Prune deletes stale frontends of synced clusters.
func (m *FrontendMap) Prune(
	_ context.Context, desired iter.Seq[lb.Frontend], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[frontendID]bool)
	for f := range desired {
		key, err := frontendKey(f.FrontendKey)
		if err != nil {
			continue
		}
		keep[key] = true
		if wider, possible := widerKey(key); possible && needsWider(f) {
			keep[wider] = true
		}
	}

	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	var errs []error
	for key, value := range m.b.frontends {
		if !keep[key] && synced(identity.ClusterID(value.Owner)) {
			errs = append(errs, m.b.deleteFrontend(key))
		}
	}
	return errors.Join(errs...)
}

// redirectSpace is SPACE_REDIRECTS of bpf/lib/local_redirects.h.
const redirectSpace = 0xff

func frontendKey(k lb.FrontendKey) (frontendID, error) {
	protocol, err := toProtocol(k.Protocol)
	if err != nil {
		return frontendID{}, err
	}
	if !k.Address.IsValid() || k.Port == 0 {
		return frontendID{}, fmt.Errorf("no valid address and port: %s, %d", k.Address, k.Port)
	}
	key := bpfFrontendKey{
		Address: toIP(k.Address), Port: toBE16(k.Port), Protocol: protocol,
		Cluster: addressSpace,
	}
	if k.Redirect {
		key.Cluster = redirectSpace
	}
	return frontendID{key, k.Outside}, nil
}
