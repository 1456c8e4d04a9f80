package watch

import (
	"errors"
	"reflect"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/clustermesh/table"
	"causeway/k8s/servicerow"
	"causeway/lb"
)

// services syncs Services into the services table. Source.mu guards it.
type services struct {
	*Source
	// known holds all existing Services, including those without a row.
	known map[lb.Name]types.UID
	// labels holds those of the Services that may be mirrored.
	labels map[lb.Name]map[string]string
	// placeholders has the results of needsPlaceholder that were ever true.
	placeholders map[lb.Name]bool
	// preserving has the Services for which preservesClientIPs is true.
	preserving map[lb.Name]struct{}
	local      localNamespaces
	envoy      envoyRedirects
	// standbys is keyed by the names of their derived Services.
	standbys map[lb.Name]standby
}

func (s *services) all(txn statedb.WriteTxn, objects []*corev1.Service) error {
	gone := make(map[lb.Name]struct{}, len(s.known))
	for name := range s.known {
		gone[name] = struct{}{}
	}
	for _, object := range objects {
		delete(gone, lb.Name{Namespace: object.Namespace, Name: object.Name})
		if err := s.put(txn, object); err != nil {
			return err
		}
	}
	for name := range gone {
		if err := s.remove(txn, name); err != nil {
			return err
		}
	}
	return nil
}

func (s *services) put(txn statedb.WriteTxn, object *corev1.Service) error {
	name := lb.Name{Namespace: object.Namespace, Name: object.Name}
	s.known[name] = object.UID
	s.activeMulticluster.serviceChanged(name)
	var ignored []servicerow.Warning
	if s.cfg.IgnoreExternalIPs {
		object, ignored = servicerow.WithoutExternalIPs(object)
	}
	row, warnings, ok := servicerow.Convert(object)
	delete(s.standbys, lb.DerivedName(name))
	if ok {
		row.Cluster = s.cfg.Cluster
		row.ClusterID = s.cfg.ClusterID
		warnings = s.closeStandby(txn, &row, append(warnings, ignored...))
	}
	delete(s.labels, name)
	if row.SyncsSlices() {
		s.labels[name] = object.Labels
		s.activeMirror.serviceChanged(name)
	}
	if needs := needsPlaceholder(object, &row); needs != s.placeholders[name] {
		s.placeholders[name] = needs
		s.activeMirror.serviceChanged(name)
	}
	delete(s.preserving, name)
	if preservesClientIPs(object) {
		s.preserving[name] = struct{}{}
	}
	_, derived := row.DerivedOf()
	if !derived { // a derived Service has no author to notify
		s.reportWarnings(name, warnings)
	}
	if s.local.apply(&row) && !derived {
		s.warn(name, notGlobal)
	}
	if !ok {
		return s.removeRow(txn, name)
	}
	if err := s.write(txn, row); err != nil {
		return err
	}
	if err := s.recheckStandby(txn, name); err != nil {
		return err
	}
	if err := s.endpointSlices.serviceChanged(txn, name); err != nil {
		return err
	}
	return fillCiliumService(txn, &s.cfg, object)
}

func (s *services) drop(txn statedb.WriteTxn, object *corev1.Service) error {
	return s.remove(txn, lb.Name{Namespace: object.Namespace, Name: object.Name})
}

func (s *services) remove(txn statedb.WriteTxn, name lb.Name) error {
	delete(s.known, name)
	delete(s.labels, name)
	delete(s.placeholders, name)
	delete(s.preserving, name)
	delete(s.local.demoted, name)
	delete(s.standbys, lb.DerivedName(name))
	s.activeMulticluster.serviceChanged(name)
	s.cfg.Refusals.Clear(s.cfg.Cluster, rejectionKey(name))
	return s.removeRow(txn, name)
}

func (s *services) removeRow(txn statedb.WriteTxn, name lb.Name) error {
	if err := copyBackendsFor(txn, &s.cfg, name, lb.Service{}); err != nil {
		return err
	}
	if err := emptyCiliumService(txn, &s.cfg, name); err != nil {
		return err
	}
	if err := table.Remove(txn, s.cfg.Tables.Services, s.cfg.Cluster+"/"+name.String()); err != nil {
		return err
	}
	if err := s.recheckStandby(txn, name); err != nil {
		return err
	}
	return s.endpointSlices.serviceChanged(txn, name)
}

// reportWarnings reports a Service's warnings as Events and rejections.
func (s *services) reportWarnings(name lb.Name, warnings []servicerow.Warning) {
	rejected := false
	for _, r := range warnings {
		if r.IsUserError() {
			rejected = true
			s.cfg.Refusals.Add(s.cfg.Cluster, rejectionKey(name), errors.New(r.Message))
		}
		s.warn(name, r)
	}
	if !rejected {
		s.cfg.Refusals.Clear(s.cfg.Cluster, rejectionKey(name))
	}
}

// rejectionKey returns a Service's key in the refusals.
func rejectionKey(name lb.Name) string { return "Service " + name.String() }

// sameService reports whether all fields are equal.
func sameService(a, b lb.Service) bool { return reflect.DeepEqual(a, b) }
