package watch

import (
	"context"
	"maps"
	"strconv"
	"strings"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/cilium"
	"causeway/policy"
)

// A CiliumNodeConfig overrides Cilium's ConfigMap on some nodes. Cilium may be set to ignore it, and
// reads it only when its pod starts. So only the settings that make the policy mode stricter count.

// nodeConfig is the spec of a CiliumNodeConfig.
type nodeConfig struct {
	NodeSelector *metav1.LabelSelector `json:"nodeSelector"`
	Defaults     map[string]string     `json:"defaults"`
}

func (w *ciliumWatch) followNodeConfigs(ctx context.Context, tasks *errgroup.Group, s *Source) {
	from := schema.GroupVersionResource{Group: "cilium.io", Version: "v2", Resource: "ciliumnodeconfigs"}
	s.followOptional(ctx, tasks, from, kind[*unstructured.Unstructured]{
		slim: func(o *unstructured.Unstructured) { o.SetManagedFields(nil) },
		requested: func(err error) {
			w.nodeConfigsForbidden = apierrors.IsForbidden(err)
			w.changed()
		},
		all: func(_ statedb.WriteTxn, all []*unstructured.Unstructured) error {
			w.nodeConfigs = map[types.NamespacedName]nodeConfig{}
			return w.putNodeConfigs(all...)
		},
		put: func(_ statedb.WriteTxn, o *unstructured.Unstructured) error { return w.putNodeConfigs(o) },
		drop: func(_ statedb.WriteTxn, o *unstructured.Unstructured) error {
			delete(w.nodeConfigs, types.NamespacedName{Namespace: o.GetNamespace(), Name: o.GetName()})
			return w.putNodeConfigs()
		},
	})
}

func (w *ciliumWatch) putNodeConfigs(all ...*unstructured.Unstructured) error {
	for _, o := range all {
		var spec nodeConfig
		fields, _ := o.Object["spec"].(map[string]any)
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(fields, &spec) // The CRD has checked the types.
		w.nodeConfigs[types.NamespacedName{Namespace: o.GetNamespace(), Name: o.GetName()}] = spec
	}
	w.changed()
	return nil
}

func (w *ciliumWatch) setNodeLabels(now labels.Set) {
	if w.nodeLabels == nil || !labels.Equals(w.nodeLabels, now) {
		w.nodeLabels = labels.Merge(now, nil) // It is not nil even without labels.
		w.changed()
	}
}

// configOf returns the settings of the Cilium in a namespace, for this node.
func (w *ciliumWatch) configOf(namespace string) map[string]string {
	config := map[string]string{}
	maps.Copy(config, w.configs[namespace])

	for name, c := range w.nodeConfigs {
		nodes, err := metav1.LabelSelectorAsSelector(c.NodeSelector)
		if name.Namespace == namespace && err == nil && nodes.Matches(w.nodeLabels) {
			tighten(config, c.Defaults)
		}
	}
	return config
}

// tighten copies the settings that are stricter than those of config.
func tighten(config, settings map[string]string) {
	strictness := func(of map[string]string) int {
		mode := policy.Enforcement(strings.ToLower(strings.TrimSpace(of[cilium.PolicyKey])))
		return map[policy.Enforcement]int{policy.EnforceNever: -1, policy.EnforceAlways: 1}[mode]
	}
	if mode, set := settings[cilium.PolicyKey]; set && strictness(settings) > strictness(config) {
		config[cilium.PolicyKey] = mode
	}

	for key, strict := range map[string]bool{cilium.AuditKey: false, cilium.HostFirewallKey: true, cilium.ClusterPolicyKey: true} {
		if on, err := strconv.ParseBool(settings[key]); err == nil && on == strict {
			config[key] = settings[key]
		}
	}
}
