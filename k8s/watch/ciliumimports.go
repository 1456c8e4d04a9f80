package watch

import (
	"context"
	"maps"
	"slices"
	"strconv"

	"github.com/cilium/statedb"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/cilium"
	"causeway/k8s"
	"causeway/lb"
)

// This file shares the MCS-API with Cilium during a handover from its ClusterMesh.
//
// Only one of the two may write ServiceImports and the status of ServiceExports. While
// that is Cilium, Causeway still keeps its own derived Services. They carry the exports
// to peers, so that clusters can change the writer in any order, without a gap.
//
// Cilium's derived Services are taken over like any global Service. They stay for the
// clients that know their IPs, with the local backends of Causeway's. An adopted import
// changes its IP, because Kubernetes cannot move a cluster IP between Services without a
// gap.

// CiliumEnables reports whether a Boolean setting of Cilium is on. config is its
// ConfigMap's data, and pod the spec of a component, which takes precedence.
func CiliumEnables(key string, config map[string]string, pod corev1.PodSpec) bool {
	on, _ := strconv.ParseBool(ciliumSetting(config, pod, key)) // Cilium ignores errors too.
	return on
}

// IsCiliumImport reports whether Cilium was the last to write a ServiceImport.
func IsCiliumImport(o metav1.Object) bool {
	return o.GetAnnotations()[annotationDerived] == cilium.DerivedName(o.GetNamespace(), o.GetName())
}

// mayRunMCS reports whether Cilium's ConfigMap enables the MCS-API, or is not known yet.
func (w *ciliumWatch) mayRunMCS() bool {
	if w.configs == nil || w.agents == nil {
		return true
	}
	for namespace, config := range w.configs {
		_, runs := w.agents[namespace]
		if (runs || namespace == metav1.NamespaceSystem) && CiliumEnables(cilium.MCSKey, config, corev1.PodSpec{}) {
			return true
		}
	}
	return false
}

// importsLeftToCilium is the problem of a handover that has finished without them.
const importsLeftToCilium = "Cilium still writes the ServiceImports, and deletes them when ClusterMesh is disabled: " +
	`run "clustermesh migrate mesh --finish" again`

// chooseWriter decides whether Cilium writes the ServiceImports. Its ConfigMap does not
// show whether the operator has stopped, so any import that it has written counts as
// proof that it runs, until "migrate mesh --finish" releases that. The two controllers
// therefore never keep overwriting each other. Source.mu must be held.
func (m *multicluster) chooseWriter(unfinished bool) {
	written := slices.ContainsFunc(slices.Collect(maps.Values(m.imports)), func(i *v1beta1.ServiceImport) bool {
		return IsCiliumImport(i)
	})

	yields := written || (unfinished && m.cilium.mayRunMCS())
	if yields != m.yields {
		m.yields = yields
		m.markAll("")
	}

	overdue := written && !unfinished
	if overdue != m.overdue {
		m.overdue = overdue
		reportFailures(m.Source, m.cfg)
	}
}

// deriveOnly reconciles a service's derived Service while Cilium writes the rest.
func (m *multicluster) deriveOnly(
	ctx context.Context, key lb.Name, state exportState, exports map[string]lb.Export, imported *v1beta1.ServiceImport,
) error {
	if imported != nil && len(exports) > 0 {
		state.merged = lb.MergeExports(exports)
		_, err := m.derive(ctx, lb.Name{Namespace: imported.Namespace, Name: imported.Name}, state, imported.UID)
		return err
	}

	has, err := m.getService(ctx, key)
	if has == nil {
		return err
	}
	return m.writer.remove(ctx, "services", key)
}

func ciliumDerivedName(service lb.Name) lb.Name {
	return lb.Name{Namespace: service.Namespace, Name: cilium.DerivedName(service.Namespace, service.Name)}
}

// ciliumBackends returns the copies of some backends for Cilium's derived Service, if
// that exists. Cilium's own copies are ignored, because they freeze when its operator stops.
func ciliumBackends(txn statedb.ReadTxn, cfg *k8s.Config, derived *lb.Service, exported []lb.Backend) []lb.Backend {
	service, ok := derived.DerivedOf()
	if !ok || !cfg.Cilium {
		return nil
	}

	name := ciliumDerivedName(service)
	if localService(txn, cfg, name).Name != name {
		return nil
	}
	return renamed(name, lb.ExportedBackends(derived, exported))
}

// fillCiliumService must run after a Service's row is written.
func fillCiliumService(txn statedb.WriteTxn, cfg *k8s.Config, o *corev1.Service) error {
	service := lb.Name{Namespace: o.Namespace, Name: o.Labels[v1beta1.LabelServiceName]}
	if service.Name == "" || ciliumDerivedName(service).Name != o.Name {
		return nil
	}

	derived := localService(txn, cfg, lb.DerivedName(service))
	exported := cfg.Tables.ListedFrom(txn, cfg.Cluster, service)
	return replaceCopies(txn, cfg.Tables, service, nil, ciliumBackends(txn, cfg, &derived, exported))
}

// emptyCiliumService removes the copies of a Service whose row is removed.
func emptyCiliumService(txn statedb.WriteTxn, cfg *k8s.Config, name lb.Name) error {
	if !cilium.IsDerivedName(name.Name) {
		return nil
	}

	copies := slices.DeleteFunc(cfg.Tables.ListedFrom(txn, cfg.Cluster, name), func(b lb.Backend) bool {
		return !mirrorSuffix.MatchString(b.Slice)
	})
	return replaceCopies(txn, cfg.Tables, lb.Name{}, copies, nil)
}
