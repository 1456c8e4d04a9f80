package watch

import (
	"context"
	"slices"
	"strings"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"

	"causeway/policy"
)

// PluginPods selects the pods of the CNI plugins that [IsolatingPlugin] knows.
const PluginPods = "k8s-app in (aws-node,calico-node,canal)"

// IsolatingPlugin describes the CNI plugin that a pod runs, if no object in the API server
// tells which pods that plugin isolates. Otherwise it returns "".
func IsolatingPlugin(pod *corev1.PodSpec) string {
	has := func(name, value string) bool {
		matches := func(e corev1.EnvVar) bool {
			return e.Name == name && (value == "" || strings.EqualFold(e.Value, value))
		}
		return slices.ContainsFunc(pod.Containers, func(c corev1.Container) bool { return slices.ContainsFunc(c.Env, matches) })
	}

	switch {
	case !pod.HostNetwork: // Any tenant can set the label.
		return ""
	case has("NETWORK_POLICY_ENFORCING_MODE", "strict"):
		return "the AWS network policy agent in strict mode"
	case has("DATASTORE_TYPE", "etcdv3"), has("ETCD_ENDPOINTS", "") && !has("DATASTORE_TYPE", "kubernetes"):
		return "Calico with its own etcd"
	}
	return ""
}

// pluginWatch follows the pod of this node's primary CNI plugin. Source.mu guards its fields.
type pluginWatch struct {
	changed func()
	listed  bool
	// plugins has the results of IsolatingPlugin, by namespace and label.
	plugins map[string]string
}

// FollowPlugin is like [Policies.FollowCilium], for the other CNI plugins.
func (p *Policies) FollowPlugin(changed func()) (mode func() (policy.Mode, bool)) {
	p.plugin = &pluginWatch{changed: changed, plugins: map[string]string{}}
	return func() (policy.Mode, bool) {
		p.s.mu.Lock()
		defer p.s.mu.Unlock()
		return p.plugin.mode(), p.plugin.listed
	}
}

func (w *pluginWatch) mode() (m policy.Mode) {
	for _, plugin := range w.plugins {
		m.Plugin = max(m.Plugin, plugin)
	}
	if m.Plugin != "" {
		m.Enforcement = policy.EnforceAlways
	}
	return m
}

func (w *pluginWatch) run(ctx context.Context, tasks *errgroup.Group, s *Source) {
	follow(ctx, tasks, s, s.core, kind[*corev1.Pod]{
		name: "pods", labels: PluginPods, fields: fields.OneTermEqualSelector("spec.nodeName", s.cfg.Node),
		slim: func(*corev1.Pod) {},
		all:  func(_ statedb.WriteTxn, all []*corev1.Pod) error { return w.put(all...) },
		put:  func(_ statedb.WriteTxn, p *corev1.Pod) error { return w.put(p) },
		drop: func(statedb.WriteTxn, *corev1.Pod) error { return nil }, // Its rules stay in the kernel.
	})
}

func (w *pluginWatch) put(all ...*corev1.Pod) error {
	for _, p := range all {
		w.plugins[p.Namespace+"/"+p.Labels["k8s-app"]] = IsolatingPlugin(&p.Spec)
	}

	w.listed = true
	w.changed()
	return nil
}
