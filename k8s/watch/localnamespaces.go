package watch

import (
	"context"
	"errors"

	"github.com/cilium/statedb"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/servicerow"
	"causeway/lb"
	"causeway/policy"
)

// localNamespaceMessage explains why a Service or ServiceExport has no effect.
const localNamespaceMessage = "its Namespace has the annotation " + policy.GlobalNamespaceAnnotation +
	` with a value other than "true"`

// localNamespaces keeps the Services of local namespaces out of the mesh. See
// [policy.IsLocalNamespace]. Source.mu guards it.
type localNamespaces struct {
	names map[string]bool
	// demoted holds the Services that would otherwise be global, and whether they
	// would be shared.
	demoted map[lb.Name]bool
}

// declared returns a row as its own annotations define it.
func (l *localNamespaces) declared(row lb.Service) lb.Service {
	if shared, ok := l.demoted[row.Name]; ok {
		row.Global = true
		row.Shared = shared
	}
	return row
}

// apply makes a declared row local if its namespace is, and reports whether it did.
func (l *localNamespaces) apply(row *lb.Service) bool {
	delete(l.demoted, row.Name)
	if !row.Global || !l.names[row.Name.Namespace] {
		return false
	}
	if l.demoted == nil {
		l.demoted = map[lb.Name]bool{}
	}
	l.demoted[row.Name] = row.Shared
	row.Global = false
	row.Shared = false
	return true
}

// notGlobal is the Event for a Service that apply has made local.
var notGlobal = servicerow.Warning{
	Reason: servicerow.ReasonNotGlobal, Message: "the Service is not global: " + localNamespaceMessage,
}

// namespacesChanged applies Namespaces that were written or deleted.
func (s *Source) namespacesChanged(written []policy.Document, gone []*policy.Document) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := &s.services.local
	changed := map[string]bool{}
	set := func(name string, local bool) {
		if l.names[name] == local {
			return
		}
		if l.names == nil {
			l.names = map[string]bool{}
		}
		changed[name] = true
		l.names[name] = true
		if !local {
			delete(l.names, name)
		}
	}
	for _, d := range written {
		set(d.Name, d.Local)
	}
	for _, d := range gone {
		set(d.Name, false)
	}
	if len(changed) == 0 {
		return nil
	}
	s.batch = append(s.batch, func(txn statedb.WriteTxn) error { return s.services.reapply(txn, changed) })
	err := s.applyBatch()
	if m := s.activeMulticluster; m != nil {
		m.markAll("")
	}
	return err
}

// reapply updates the rows of the Services in some namespaces.
func (s *services) reapply(txn statedb.WriteTxn, namespaces map[string]bool) (err error) {
	t := s.cfg.Tables
	for name := range s.known {
		if !namespaces[name.Namespace] {
			continue
		}
		old, _, ok := t.Services.Get(txn, t.Services.ByKey(s.cfg.Cluster+"/"+name.String()))
		if !ok {
			continue
		}
		row := s.local.declared(old.Object)
		if _, derived := row.DerivedOf(); s.local.apply(&row) && !derived {
			s.warn(name, notGlobal)
		}
		err = errors.Join(err, s.write(txn, row))
	}
	return err
}

// withdrawLocal reconciles a multi-cluster service in a local namespace, which is
// neither exported nor imported.
func (m *multicluster) withdrawLocal(
	ctx context.Context, key lb.Name, export *v1beta1.ServiceExport, imported *v1beta1.ServiceImport,
) error {
	if err := m.withdraw(ctx, key, imported); err != nil || export == nil {
		return err
	}
	state := exportState{exists: true, reason: "NamespaceNotGlobal", invalid: localNamespaceMessage}
	return m.writeExportStatus(ctx, export, state)
}
