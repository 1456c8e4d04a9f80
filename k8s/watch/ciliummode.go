package watch

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/cilium"
	"causeway/policy"
)

// CiliumPolicyMode returns the mode of the Cilium in a namespace. config is its
// ConfigMap's data, and agent the spec of its pod, which takes precedence.
func CiliumPolicyMode(namespace string, config map[string]string, agent corev1.PodSpec) policy.Mode {
	enabled := func(key string) bool {
		on, _ := strconv.ParseBool(ciliumSetting(config, agent, key)) // Cilium ignores errors too.
		return on
	}
	m := policy.Mode{
		Enforcement: policy.Enforcement(strings.ToLower(ciliumSetting(config, agent, cilium.PolicyKey))),
		Audit:       enabled(cilium.AuditKey), Source: namespace + "/" + cilium.ConfigName,
	}
	if err := m.Enforcement.Check(); err != nil {
		return unknownCiliumMode("%s of %s: %v", cilium.PolicyKey, m.Source, err)
	}

	m.NoHostFirewall, m.NoClusterPolicies = !enabled(cilium.HostFirewallKey), !enabled(cilium.ClusterPolicyKey)
	m.Nodes = m.Enforcement == policy.EnforceAlways && !m.NoHostFirewall
	return m
}

// ciliumSetting prefers a flag to the environment, and that to the ConfigMap.
func ciliumSetting(config map[string]string, agent corev1.PodSpec, key string) string {
	value := strings.TrimSpace(config[key])
	for _, c := range agent.Containers {
		for _, e := range c.Env {
			if e.Name == "CILIUM_"+strings.ToUpper(strings.ReplaceAll(key, "-", "_")) && e.Value != "" {
				value = e.Value
			}
		}
		words := strings.Fields(strings.Join(slices.Concat(c.Command, c.Args), " "))
		for i, word := range words {
			switch flag, given, hasValue := strings.Cut(word, "="); {
			case flag != "--"+key:
			case hasValue:
				value = given
			case key == cilium.PolicyKey && i+1 < len(words):
				value = words[i+1]
			default:
				value = "true"
			}
		}
	}
	return strings.Trim(value, `"'`)
}

func unknownCiliumMode(format string, args ...any) policy.Mode {
	return policy.Mode{Enforcement: policy.EnforceAlways, Problem: fmt.Sprintf(format, args...)}
}

// forbiddenGrace is how long a known mode outlasts the permission to read it. A
// starting API server rejects requests until it has loaded the RBAC rules.
const forbiddenGrace = 30 * time.Second

// ciliumWatch follows Cilium's policy mode. Source.mu guards its fields.
type ciliumWatch struct {
	changed func()
	// configs has the data of each cilium-config by namespace. Tenants can create
	// one too, so it counts only in kube-system and in the namespaces of agents.
	configs map[string]map[string]string
	// agents has the last Cilium pod that this node ran, by namespace. These three maps are
	// nil until they are listed.
	agents         map[string]corev1.PodSpec
	nodeConfigs    map[types.NamespacedName]nodeConfig
	nodeLabels     labels.Set
	forbiddenSince time.Time

	nodeConfigsForbidden bool
}

// FollowCilium makes Run watch Cilium's policy mode, and returns a function that
// reads it. That reports false until the API server has responded. changed is called
// when the mode may have changed, and must not block.
func (p *Policies) FollowCilium(changed func()) (mode func() (policy.Mode, bool)) {
	p.cilium = &ciliumWatch{changed: changed}
	return func() (policy.Mode, bool) {
		p.s.mu.Lock()
		defer p.s.mu.Unlock()
		return p.cilium.mode(time.Now())
	}
}

func (w *ciliumWatch) mode(now time.Time) (m policy.Mode, listed bool) {
	switch {
	case !w.forbiddenSince.IsZero() && (w.configs == nil || now.Sub(w.forbiddenSince) > forbiddenGrace):
		return unknownCiliumMode("the agent lacks the RBAC permission to watch the ConfigMap %s, "+
			"which an upgrade with the CLI or Helm grants", cilium.ConfigName), true
	case w.nodeConfigs == nil && w.nodeConfigsForbidden:
		return unknownCiliumMode("the agent lacks the RBAC permission to watch CiliumNodeConfigs, " +
			"which an upgrade with the CLI or Helm grants"), true
	case w.configs == nil || w.agents == nil || w.nodeConfigs == nil:
		return m, false
	case len(w.nodeConfigs) > 0 && w.nodeLabels == nil:
		return m, false
	}
	var found []policy.Mode
	for _, namespace := range slices.Sorted(maps.Keys(w.configs)) {
		if agent, runs := w.agents[namespace]; runs || namespace == metav1.NamespaceSystem {
			found = append(found, CiliumPolicyMode(namespace, w.configOf(namespace), agent))
		}
	}
	if len(found) == 0 {
		return unknownCiliumMode("there is no ConfigMap %s in kube-system or beside this node's Cilium pod",
			cilium.ConfigName), true
	}
	for _, other := range found {
		if other.Problem != "" {
			return other, true
		} else if other.String() != found[0].String() || other.Nodes != found[0].Nodes {
			return unknownCiliumMode("the ConfigMaps %s and %s disagree", found[0].Source, other.Source), true
		}
	}
	return found[0], true
}

func (w *ciliumWatch) run(ctx context.Context, tasks *errgroup.Group, s *Source) {
	follow(ctx, tasks, s, s.core, kind[*corev1.ConfigMap]{
		name: "configmaps", fields: fields.OneTermEqualSelector(metav1.ObjectNameField, cilium.ConfigName),
		slim: func(c *corev1.ConfigMap) { slimMeta(&c.ObjectMeta) }, requested: w.noteRequest,
		all: func(_ statedb.WriteTxn, all []*corev1.ConfigMap) error {
			w.configs = map[string]map[string]string{}
			return w.putConfigs(all...)
		},
		put: func(_ statedb.WriteTxn, c *corev1.ConfigMap) error { return w.putConfigs(c) },
		drop: func(_ statedb.WriteTxn, c *corev1.ConfigMap) error {
			delete(w.configs, c.Namespace)
			return w.putConfigs()
		},
	})
	follow(ctx, tasks, s, s.core, kind[*corev1.Pod]{
		name: "pods", labels: "k8s-app=cilium", fields: fields.OneTermEqualSelector("spec.nodeName", s.cfg.Node),
		slim: func(p *corev1.Pod) { slimMeta(&p.ObjectMeta) },
		all:  func(_ statedb.WriteTxn, all []*corev1.Pod) error { return w.putAgents(all...) },
		put:  func(_ statedb.WriteTxn, p *corev1.Pod) error { return w.putAgents(p) },
		drop: func(statedb.WriteTxn, *corev1.Pod) error { return nil }, // Its datapath stays.
	})
	w.followNodeConfigs(ctx, tasks, s)
}

func (w *ciliumWatch) putConfigs(all ...*corev1.ConfigMap) error {
	for _, c := range all {
		w.configs[c.Namespace] = c.Data
	}
	w.changed()
	return nil
}

func (w *ciliumWatch) putAgents(all ...*corev1.Pod) error {
	if w.agents == nil {
		w.agents = map[string]corev1.PodSpec{}
	}
	for _, p := range all {
		if p.Spec.HostNetwork { // Any tenant can set the label.
			w.agents[p.Namespace] = corev1.PodSpec{Containers: p.Spec.Containers}
		}
	}
	w.changed()
	return nil
}

// noteRequest records the outcome of a request for the ConfigMap. Failed ones are
// retried, so it also reports the end of forbiddenGrace.
func (w *ciliumWatch) noteRequest(err error) {
	if err == nil {
		w.forbiddenSince = time.Time{}
	} else if apierrors.IsForbidden(err) && w.forbiddenSince.IsZero() {
		w.forbiddenSince = time.Now()
	}
	w.changed()
}
