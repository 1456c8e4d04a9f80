package watch

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/lb"
	"causeway/lb/gateway/envoyconfig"
)

// This file finds the Service ports that Cilium redirects to its Envoy, as Cilium's
// pkg/ciliumenvoyconfig does. Causeway's NAT would take clients past that Envoy's filters.

var envoyResources = []string{envoyconfig.Resource, envoyconfig.ClusterwideResource}

// envoySpec is the part of an Envoy configuration that selects the traffic.
type envoySpec struct {
	NodeSelector *metav1.LabelSelector `json:"nodeSelector"`
	Services     []struct {
		Namespace string `json:"namespace"`
		Name      string `json:"name"`
		Ports     []int  `json:"ports"`
	} `json:"services"`
}

// envoyRedirect is an item of spec.services.
type envoyRedirect struct {
	// config has no namespace for a CiliumClusterwideEnvoyConfig.
	config lb.Name
	nodes  labels.Selector
	// ports is empty for all ports.
	ports []int
}

// envoyRedirects holds those of all configurations. Source.mu guards it.
type envoyRedirects struct {
	byService  map[lb.Name][]envoyRedirect
	nodeLabels labels.Set
}

// portsOf returns a row's EnvoyPorts.
func (e *envoyRedirects) portsOf(row *lb.Service) (ports []uint16) {
	for _, p := range row.Ports {
		applies := func(r envoyRedirect) bool {
			// Cilium generates this one for lb-l7. It has no filters, and Causeway balances a global Service itself.
			replaced := row.Global && r.config.Name == "cilium-envoy-lb-"+row.Name.Name
			return !replaced && r.nodes.Matches(e.nodeLabels) && (len(r.ports) == 0 || slices.Contains(r.ports, int(p.Port)))
		}
		if slices.ContainsFunc(e.byService[row.Name], applies) {
			ports = append(ports, p.Port)
		}
	}
	return ports
}

// add adds a configuration's redirects. Like Cilium, it skips a malformed configuration.
func (e *envoyRedirects) add(o *unstructured.Unstructured, changed map[lb.Name]bool) {
	var spec envoySpec
	fields, _ := o.Object["spec"].(map[string]any)
	if runtime.DefaultUnstructuredConverter.FromUnstructured(fields, &spec) != nil {
		return
	}
	nodes, err := metav1.LabelSelectorAsSelector(cmp.Or(spec.NodeSelector, &metav1.LabelSelector{}))
	if err != nil {
		return
	}

	config := lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()}
	for _, item := range spec.Services {
		name := lb.Name{Namespace: cmp.Or(config.Namespace, item.Namespace, metav1.NamespaceDefault), Name: item.Name}
		e.byService[name] = append(e.byService[name], envoyRedirect{config, nodes, item.Ports})
		changed[name] = true
	}
}

// remove removes the redirects of the configurations that match.
func (e *envoyRedirects) remove(matches func(config lb.Name) bool, changed map[lb.Name]bool) {
	for name, all := range e.byService {
		kept := slices.DeleteFunc(all, func(r envoyRedirect) bool { return matches(r.config) })
		if len(kept) == len(all) {
			continue
		}

		changed[name] = true
		e.byService[name] = kept
		if len(kept) == 0 {
			delete(e.byService, name)
		}
	}
}

// followEnvoyConfigs watches one of the envoyResources. It is a table kind, so that a
// Service never has a row without its redirects.
func (s *services) followEnvoyConfigs(ctx context.Context, tasks *errgroup.Group, resource string) {
	named := func(o *unstructured.Unstructured) func(lb.Name) bool {
		name := lb.Name{Namespace: o.GetNamespace(), Name: o.GetName()}
		return func(config lb.Name) bool { return config == name }
	}
	ofKind := func(config lb.Name) bool { return (config.Namespace != "") == (resource == envoyconfig.Resource) }

	from := schema.GroupVersionResource{Group: envoyconfig.Group, Version: envoyconfig.Version, Resource: resource}
	s.followOptional(ctx, tasks, from, kind[*unstructured.Unstructured]{
		tables: true,
		slim:   func(o *unstructured.Unstructured) { unstructured.RemoveNestedField(o.Object, "spec", "resources") },
		all: func(txn statedb.WriteTxn, all []*unstructured.Unstructured) error {
			return s.replaceEnvoyConfigs(txn, ofKind, all...)
		},
		put: func(txn statedb.WriteTxn, o *unstructured.Unstructured) error {
			return s.replaceEnvoyConfigs(txn, named(o), o)
		},
		drop: func(txn statedb.WriteTxn, o *unstructured.Unstructured) error {
			return s.replaceEnvoyConfigs(txn, named(o))
		},
	})
}

// replaceEnvoyConfigs replaces the configurations that match, and updates their Services' rows.
func (s *services) replaceEnvoyConfigs(
	txn statedb.WriteTxn, matches func(lb.Name) bool, with ...*unstructured.Unstructured,
) (err error) {
	changed := map[lb.Name]bool{}
	s.envoy.remove(matches, changed)
	for _, o := range with {
		s.envoy.add(o, changed)
	}

	for name := range changed {
		err = errors.Join(err, s.rewrite(txn, name))
	}
	return err
}

// setNodeLabels applies the labels that a nodeSelector matches.
func (s *services) setNodeLabels(txn statedb.WriteTxn, now labels.Set) (err error) {
	if labels.Equals(s.envoy.nodeLabels, now) {
		return nil
	}

	s.envoy.nodeLabels = now
	for name := range s.envoy.byService {
		err = errors.Join(err, s.rewrite(txn, name))
	}
	return err
}

// rewrite updates the fields that write derives, if the Service has a row.
func (s *services) rewrite(txn statedb.WriteTxn, name lb.Name) error {
	row := localService(txn, &s.cfg, name)
	if _, known := s.known[name]; !known || row.Name != name {
		return nil
	}
	return s.write(txn, row)
}
