package hostservices

// This file makes hosts members of a multi-cluster service (MCS-API). They declare the
// derived Service that a ServiceExport gives a Kubernetes cluster.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/internal/wait"
	"causeway/lb"
)

// follower is the creation time of an export that only joins the peers'. The oldest
// export decides a service's type and ports, so this one never overrules a user's.
const follower = 1 << 40

// unexportable returns why the local Service cannot be exported, or nil.
func (d declarations) unexportable() error {
	switch {
	case d.local == nil:
		return nil
	case !d.local.Shared:
		return errors.New("its Service is not global and shared")
	case d.local.HasControls():
		return errors.New("its Service has an access control, which clients of the export would bypass")
	default:
		return nil
	}
}

func (d declarations) hasOtherMembers() bool { return d.served || len(d.exports) > 0 }

// checkExport rejects a request that would break the clients of other members, or its own.
func (d declarations) checkExport(s *spec) error {
	if err := d.unexportable(); s.Export && err != nil {
		return fmt.Errorf("it cannot be exported, because %w", err)
	}
	if !s.Headless {
		return nil
	}

	for _, p := range s.Ports {
		if p.Port != p.HostPort {
			return fmt.Errorf("a headless Service's clients dial the server's own port, so %d cannot lead to %d: "+
				"use --port %[2]d, or --export instead of --headless", p.Port, p.HostPort)
		}
	}

	balanced := d.served && d.derived != nil && !d.derived.Headless
	if balanced || (len(d.exports) > 0 && !lb.MergeExports(d.exports).Headless) {
		return errors.New("its other members serve it at a cluster IP: omit --headless, or first unexpose or unexport those")
	}

	return nil
}

// export returns what the cluster exports, if anything. All of its hosts compute this, so
// the result depends on s only if requested is set, or if the cluster has no export yet.
func (d declarations) export(s *spec, requested bool, now time.Time) (e lb.Export, ok bool) {
	var own lb.Export
	had := false
	if d.derived != nil {
		own, had = d.derived.Export()
	}
	if d.local == nil || d.unexportable() != nil || (!had && !s.Export && len(d.exports) == 0) {
		return e, false
	}

	since := int64(follower)
	if had {
		since = own.Since
	}
	if s.Export && since == follower {
		since = now.Unix()
	}

	var theirs lb.Import
	if len(d.exports) > 0 {
		theirs = lb.MergeExports(d.exports)
	}

	switch oldest, older := d.oldestExport(since); {
	case older:
		e = oldest // Any difference would be a conflict on the peers' ServiceExports.
	case had && (!requested || !s.Export || d.hasOtherMembers()):
		e = own // That keeps the boundary of a peer's export that is gone, or is not known yet.
	default:
		e.Headless = s.Headless || theirs.Headless
		for _, ip := range d.local.ClusterIPs {
			e.Families = append(e.Families, lb.FamilyOf(ip).String())
		}
	}

	e.Since = since
	e.Ports = d.exportedPorts(slices.Concat(theirs.Ports, own.Ports), since != follower)
	e.Annotations = lb.WithOnlyClusters(e.Annotations,
		lb.OnlyClusters(e.Annotations).And(lb.OnlyClusters(d.local.Annotations)))

	return e, e.Check() == nil
}

// oldestExport returns the peers' export that takes precedence over one made at since.
func (d declarations) oldestExport(since int64) (oldest lb.Export, found bool) {
	cluster := d.local.Cluster
	for _, name := range slices.Sorted(maps.Keys(d.exports)) {
		if e := d.exports[name]; e.Since < since || (e.Since == since && name < cluster) {
			oldest = e
			since = e.Since
			cluster = name
			found = true
		}
	}

	return oldest, found
}

// exportedPorts returns the local Service's ports that are among the known ones, by
// number. With all, it adds the others.
func (d declarations) exportedPorts(known []lb.ExportPort, all bool) (ports []lb.ExportPort) {
	for _, p := range d.local.Ports {
		port := lb.ExportPort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, AppProtocol: p.AppProtocol}
		i := slices.IndexFunc(known, func(q lb.ExportPort) bool { return q.Protocol == p.Protocol && q.Port == p.Port })

		// A port without a name cannot be one of several.
		if i >= 0 && (known[i].Name != "" || !all || len(d.local.Ports) == 1) {
			port = known[i]
		}
		if i >= 0 || all {
			ports = append(ports, port)
		}
	}

	return ports
}

// derive returns the derived Service, or nil if it needs no change.
func (d declarations) derive(s *spec, requested bool, now time.Time) *lb.Service {
	export, ok := d.export(s, requested, now)
	if !ok {
		return nil
	}

	all := map[string]lb.Export{d.local.Cluster: export}
	maps.Copy(all, d.exports)
	merged := lb.MergeExports(all)

	annotations := map[string]string{
		lb.AnnotationImport: s.name().Name, lb.AnnotationExport: lb.EncodeExport(export),
		lb.AnnotationGlobal: "true", lb.AnnotationShared: "true",
	}
	service := &lb.Service{
		Name: lb.DerivedName(s.name()), Global: true, Shared: true, Affinity: lb.AffinityNone,
		Headless: merged.Headless, SessionAffinity: merged.SessionAffinity,
		Annotations: lb.WithOnlyClusters(annotations, lb.OnlyClusters(merged.Annotations)),
	}
	for _, p := range merged.Ports {
		if p.Protocol != lb.SCTP {
			service.Ports = append(service.Ports, lb.ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, TargetPort: p.Port})
		}
	}

	if d.derived != nil && d.partial {
		keepStored(service, d.derived)
	}
	slices.SortFunc(service.Ports, func(a, b lb.ServicePort) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Protocol, b.Protocol))
	})

	samePort := func(a, b lb.ServicePort) bool {
		return a.Name == b.Name && a.Protocol == b.Protocol && a.Port == b.Port
	}
	if has := d.derived; has != nil && has.Headless == service.Headless && has.SessionAffinity == service.SessionAffinity &&
		maps.Equal(has.Annotations, service.Annotations) && slices.EqualFunc(has.Ports, service.Ports, samePort) {
		return nil
	}

	return service
}

// keepStored adds the ports and the boundary that another host may have from an export
// that this one does not know. The two would otherwise overwrite each other.
func keepStored(service, stored *lb.Service) {
	for _, p := range stored.Ports {
		if ports := append(slices.Clone(service.Ports), p); lb.CheckPorts(ports) == nil {
			service.Ports = ports
		}
	}

	only := lb.OnlyClusters(stored.Annotations).And(lb.OnlyClusters(service.Annotations))
	service.Annotations = lb.WithOnlyClusters(service.Annotations, only)
}

// exportProblem returns why the clients of a multi-cluster service cannot use s, or "".
func (d declarations) exportProblem(s *spec) string {
	if d.local == nil || (!s.Export && (len(d.exports) == 0 || !d.local.Shared)) {
		return ""
	}

	name := s.name().Name + "." + s.name().Namespace + ".svc.clusterset.local"
	if err := d.unexportable(); err != nil {
		return fmt.Sprintf("it does not serve %s, because %v", name, err)
	}

	export, ok := d.export(s, false, time.Now())
	switch {
	case !ok:
		return fmt.Sprintf("it does not serve %s, whose ports are %s: repeat clustermesh service expose with "+
			"--port PORT:HOSTPORT", name, describePorts(d.peersExportedPorts()))
	case s.Headless && !export.Headless:
		return fmt.Sprintf("%s is not headless, because an older export is not", name)
	default:
		return ""
	}
}

func (d declarations) peersExportedPorts() (ports []lb.ServicePort) {
	if len(d.exports) == 0 {
		return nil
	}

	for _, p := range lb.MergeExports(d.exports).Ports {
		ports = append(ports, lb.ServicePort{Name: p.Name, Protocol: p.Protocol, Port: p.Port, AppProtocol: p.AppProtocol})
	}

	return ports
}

// declareExport updates the derived Service. It needs etcd only for a change. The caller
// must hold editing.
func (m *Manager) declareExport(ctx context.Context, s *spec, requested bool) error {
	d := m.declarations(s.name())
	now := time.Now()
	if d.derived != nil && d.unexportable() != nil {
		return m.deleteExport(ctx, s.name())
	}
	if d.derive(s, requested, now) == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()

	err := m.cfg.Services.Edit(ctx, lb.DerivedName(s.name()), func(stored *lb.Service) *lb.Service {
		d.derived = stored
		return d.derive(s, requested, now)
	})
	for err == nil && m.declarations(s.name()).derive(s, requested, now) != nil && wait.Sleep(ctx, 10*time.Millisecond) {
		// As in declare.
	}

	return err
}

// deleteExport deletes the derived Service, if there is one. The caller must hold editing.
func (m *Manager) deleteExport(ctx context.Context, name lb.Name) error {
	if m.declarations(name).derived == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, etcdTimeout)
	defer cancel()

	err := m.cfg.Services.Delete(ctx, lb.DerivedName(name))
	for err == nil && m.declarations(name).derived != nil && wait.Sleep(ctx, 10*time.Millisecond) {
		// The next pass would restore it from the tables.
	}

	return err
}
