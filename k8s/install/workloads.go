package install

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/api/validate/content"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation"
)

// Workload holds the resources, scheduling constraints and metadata of a component's pods.
type Workload struct {
	// Resources, unless empty, replace the default requests.
	Resources corev1.ResourceRequirements `json:"resources,omitzero"`
	// Tolerations are added to those that a cluster without a pod network needs.
	// Without any, agents tolerate every taint.
	Tolerations  []corev1.Toleration `json:"tolerations,omitempty"`
	NodeSelector map[string]string   `json:"nodeSelector,omitempty"`
	// PodLabels and PodAnnotations are added to Causeway's own.
	PodLabels      map[string]string `json:"podLabels,omitempty"`
	PodAnnotations map[string]string `json:"podAnnotations,omitempty"`
	// PriorityClassName replaces the default, which is one of the system's.
	PriorityClassName string `json:"priorityClassName,omitempty"`
}

// Workloads returns the components' settings, by their names in flags and chart
// values.
func (o *Options) Workloads() map[string]*Workload {
	return map[string]*Workload{"agent": &o.Agent, "etcd": &o.Etcd, "controller": &o.Controller}
}

// admits reports whether the workload's own constraints let it run on a node,
// and returns the taints that it does not tolerate.
func (w Workload) admits(n *corev1.Node) (selected bool, taints []corev1.Taint) {
	for key, value := range w.NodeSelector {
		if has, ok := n.Labels[key]; !ok || has != value {
			return false, nil
		}
	}
	return true, slices.DeleteFunc(slices.Clone(n.Spec.Taints), func(taint corev1.Taint) bool {
		return slices.ContainsFunc(w.Tolerations, func(t corev1.Toleration) bool {
			return (t.Key == "" || t.Key == taint.Key) && (t.Effect == "" || t.Effect == taint.Effect) &&
				(t.Operator == corev1.TolerationOpExists || t.Value == taint.Value)
		})
	})
}

func (o *Options) checkWorkloads() error {
	for _, name := range o.ImagePullSecrets {
		if problems := validation.IsDNS1123Subdomain(name); len(problems) > 0 {
			return fmt.Errorf("--image-pull-secrets %q: %s", name, problems[0])
		}
	}
	workloads := o.Workloads()
	for _, name := range slices.Sorted(maps.Keys(workloads)) {
		if err := workloads[name].check(); err != nil {
			return fmt.Errorf("--%s-%w", name, err)
		}
	}
	if err := o.AgentUpdateStrategy.check(); err != nil {
		return err
	}
	if o.ControllerReplicas < 0 {
		return fmt.Errorf("--controller-replicas %d: want at least 1", o.ControllerReplicas)
	}
	return checkLabels("--monitoring-labels", o.Metrics.Labels)
}

// check returns errors that start with the last part of the flag's name.
func (w *Workload) check() error {
	for _, list := range []corev1.ResourceList{w.Resources.Requests, w.Resources.Limits} {
		for name, amount := range list {
			if !slices.Contains(resourceNames, name) || amount.Sign() < 0 {
				return fmt.Errorf("resources %s=%s: want a positive amount of cpu, memory or ephemeral-storage",
					name, &amount)
			}
		}
	}
	for name, limit := range w.Resources.Limits {
		if request := w.Resources.Requests[name]; request.Cmp(limit) > 0 {
			return fmt.Errorf("resources: the %s request %s exceeds the limit %s", name, &request, &limit)
		}
	}
	for _, t := range w.Tolerations {
		problems := content.IsLabelValue(t.Value)
		if t.Key != "" || t.Operator != corev1.TolerationOpExists {
			problems = append(problems, content.IsLabelKey(t.Key)...)
		}
		if !slices.Contains(taintEffects, t.Effect) {
			problems = append(problems, "the effect must be NoSchedule, PreferNoSchedule or NoExecute")
		}
		if len(problems) > 0 {
			return fmt.Errorf("tolerations %q: %s", t.Key, strings.Join(problems, "; "))
		}
	}
	if err := w.checkPodMeta(); err != nil {
		return err
	}
	return checkLabels("node-selector", w.NodeSelector)
}

var (
	resourceNames = []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory, corev1.ResourceEphemeralStorage}
	taintEffects  = []corev1.TaintEffect{
		"", corev1.TaintEffectNoSchedule, corev1.TaintEffectPreferNoSchedule, corev1.TaintEffectNoExecute,
	}
)

func checkLabels(flag string, labels map[string]string) error {
	if problems := metavalidation.ValidateLabels(labels, nil); len(problems) > 0 {
		return fmt.Errorf("%s: %s", flag, problems[0].ErrorBody())
	}
	return nil
}

// SetResources parses items such as requests.cpu=100m and limits.memory=1Gi.
func (w *Workload) SetResources(items []string) error {
	pairs, err := ParsePairs(items)
	if err != nil {
		return err
	}
	w.Resources = corev1.ResourceRequirements{}
	for key, text := range pairs {
		kind, name, _ := strings.Cut(key, ".")
		list := map[string]*corev1.ResourceList{"requests": &w.Resources.Requests, "limits": &w.Resources.Limits}[kind]
		amount, err := resource.ParseQuantity(text)
		if list == nil || err != nil {
			return errors.New("want items such as requests.cpu=100m and limits.memory=1Gi")
		}
		if *list == nil {
			*list = corev1.ResourceList{}
		}
		(*list)[corev1.ResourceName(name)] = amount
	}
	return nil
}

// SetTolerations parses taints as kubectl writes them, KEY[=VALUE][:EFFECT].
// The key * matches all. [Options.Check] validates the result.
func (w *Workload) SetTolerations(taints []string) {
	w.Tolerations = nil
	for _, taint := range taints {
		pair, effect, _ := strings.Cut(taint, ":")
		key, value, hasValue := strings.Cut(pair, "=")
		t := corev1.Toleration{
			Key: key, Operator: corev1.TolerationOpExists, Value: value, Effect: corev1.TaintEffect(effect),
		}
		if hasValue || key == "" {
			t.Operator = corev1.TolerationOpEqual
		} else if key == "*" {
			t.Key = ""
		}
		w.Tolerations = append(w.Tolerations, t)
	}
}

// ParsePairs parses items of the form KEY=VALUE. It returns nil for none.
func ParsePairs(items []string) (pairs map[string]string, err error) {
	for _, item := range items {
		key, value, ok := strings.Cut(item, "=")
		if !ok {
			return nil, fmt.Errorf("%q is not KEY=VALUE", item)
		}
		if pairs == nil {
			pairs = map[string]string{}
		}
		pairs[key] = value
	}
	return pairs, nil
}
