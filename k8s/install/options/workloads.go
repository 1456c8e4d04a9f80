package options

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

	"causeway/internal/helmvalues"
)

// Etcd configures Causeway's etcd.
type Etcd struct {
	// --etcd-members: etcd members, on separate nodes: 1, 3 or 5; by default, a cluster has 1 until it has
	//   three nodes
	// +doc: 1, 3 or 5, on separate nodes; etcd grows or shrinks when you change it. Detected: the number of
	//   preferred nodes, or else 3, or 1 until the cluster has three nodes
	// +stored: members
	// +default: DefaultMembers
	// +schema: OneOf(0, 1, 3, 5)
	Members int `json:"members"`

	// --etcd-nodes: preferred `NODES` for etcd's data, one per member (default: chosen in cni mode; chained
	//   mode uses volumes)
	// +doc: Preferred nodes, one per member, by kubernetes.io/hostname. They store the data on their disks. A
	//   member uses another node while its own is cordoned or gone
	// +stored: storeNodes
	// +schema: nodeNames
	Nodes []string `json:"nodes,omitempty"`

	// --etcd-storage-class: StorageClass `NAME` for etcd volumes (default in chained mode: the cluster's
	//   default)
	// +doc: Without a class and nodes, the data is on the disks of chosen nodes in cni mode, or if the cluster
	//   has no default class. In cni mode, a class must work without the pod network
	// +stored: storageClass
	// +schema: optional(secretPattern)
	// +fixed: the volumes already exist
	StorageClass string `json:"storageClass,omitempty"`

	// --etcd-storage-size: `SIZE` of each etcd volume, which can only grow
	// +doc: Size of each volume. It can grow, if the class allows volume expansion
	// +stored: storageSize
	// +default: DefaultStorage
	// +chart: DefaultStorage
	// +schema: Matching(QuantityPattern)
	StorageSize string `json:"storageSize"`

	// +doc: Names the directory on nodes at the first installation. Default: the release name
	// +stored: storeToken
	// +schema: Schema{"type": textOrInteger, "pattern": `^[A-Za-z0-9._-]*$`}
	Token string `json:"token"`

	Workload
}

// Agent configures the agents' pods.
type Agent struct {
	// --agent-update-strategy: number or percentage of `AGENTS` to replace at a time, or OnDelete
	// +doc: Agents to replace at a time; in Helm {rollingUpdate: {maxUnavailable: 1}} or {type: OnDelete}
	// +stored: agentUpdateStrategy
	// +default: "10%"
	// +schema: updateStrategy
	UpdateStrategy UpdateStrategy `json:"updateStrategy,omitzero"`

	Workload
}

// Controller configures the controller's pods.
type Controller struct {
	// --controller-replicas: `NUMBER` of controller pods
	// +stored: controllerReplicas
	// +default: DefaultReplicas
	// +omitDefault
	// +chart: DefaultReplicas
	// +schema: between(1, 65535)
	Replicas int32 `json:"replicas,omitempty"`

	Workload
}

// Workload has the resources, scheduling constraints and metadata of a component's pods.
type Workload struct {
	// --${section}-resources: `RESOURCES` of ${section} pods, such as requests.cpu=100m,limits.memory=1Gi
	// +doc: Replaces the default requests
	Resources corev1.ResourceRequirements `json:"resources,omitzero"`

	// --${section}-tolerations: `TAINTS` that ${section} pods tolerate, each KEY[=VALUE][:EFFECT], or * for
	//   all
	// +doc: Added to those for nodes without a pod network. Without any, agents tolerate every taint
	Tolerations []corev1.Toleration `json:"tolerations,omitempty"`

	// --${section}-node-selector: `LABELS` of the nodes for ${section} pods, each KEY=VALUE
	NodeSelector map[string]string `json:"nodeSelector,omitempty"`

	// --${section}-pod-labels: `LABELS` to add to ${section} pods, each KEY=VALUE
	// +schema: scalars
	PodLabels map[string]string `json:"podLabels,omitempty"`

	// --${section}-pod-annotations: annotation to add to ${section} pods, as `KEY=VALUE` (repeatable)
	// +schema: scalars
	// +repeatable
	PodAnnotations map[string]string `json:"podAnnotations,omitempty"`

	// --${section}-priority-class: PriorityClass `NAME` of ${section} pods (default: one of the system's)
	// +doc: Default: system-node-critical for agents, and system-cluster-critical for the others
	// +schema: optional(secretPattern)
	PriorityClassName string `json:"priorityClassName,omitempty"`
}

// Workloads returns the components' settings, by their names in flags and chart
// values.
func (o *Options) Workloads() map[string]*Workload {
	return map[string]*Workload{
		"agent": &o.Agent.Workload, "etcd": &o.Etcd.Workload, "controller": &o.Controller.Workload,
	}
}

// Admits reports whether the workload's own constraints let it run on a node,
// and returns the taints that it does not tolerate.
func (w Workload) Admits(n *corev1.Node) (selected bool, taints []corev1.Taint) {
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
			return fmt.Errorf("%s %q: %s", helmvalues.Name("image-pull-secrets"), name, problems[0])
		}
	}
	workloads := o.Workloads()
	for _, name := range slices.Sorted(maps.Keys(workloads)) {
		if err := workloads[name].check(name); err != nil {
			return err
		}
	}
	if err := o.Agent.UpdateStrategy.check(); err != nil {
		return err
	}
	if o.Controller.Replicas < 0 {
		return fmt.Errorf("%s: want at least 1", helmvalues.Setting("controller-replicas", o.Controller.Replicas))
	}
	return checkLabels("monitoring-labels", o.Metrics.Labels)
}

// check validates the settings of a component, with whose name their flags start.
func (w *Workload) check(component string) error {
	resources := helmvalues.Name(component + "-resources")
	for _, list := range []corev1.ResourceList{w.Resources.Requests, w.Resources.Limits} {
		for name, amount := range list {
			if !slices.Contains(ResourceNames, name) || amount.Sign() < 0 {
				return fmt.Errorf("%s %s=%s: want a positive amount of cpu, memory or ephemeral-storage",
					resources, name, &amount)
			}
		}
	}
	for name, limit := range w.Resources.Limits {
		if request := w.Resources.Requests[name]; request.Cmp(limit) > 0 {
			return fmt.Errorf("%s: the %s request %s exceeds the limit %s", resources, name, &request, &limit)
		}
	}
	for _, t := range w.Tolerations {
		problems := content.IsLabelValue(t.Value)
		if t.Key != "" || t.Operator != corev1.TolerationOpExists {
			problems = append(problems, content.IsLabelKey(t.Key)...)
		}
		if !slices.Contains(TaintEffects, t.Effect) {
			problems = append(problems, "the effect must be NoSchedule, PreferNoSchedule or NoExecute")
		}
		if len(problems) > 0 {
			return fmt.Errorf("%s %q: %s", helmvalues.Name(component+"-tolerations"), t.Key, strings.Join(problems, "; "))
		}
	}
	if err := w.checkPodMeta(component); err != nil {
		return err
	}
	return checkLabels(component+"-node-selector", w.NodeSelector)
}

var (
	ResourceNames = []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory, corev1.ResourceEphemeralStorage}
	TaintEffects  = []corev1.TaintEffect{
		"", corev1.TaintEffectNoSchedule, corev1.TaintEffectPreferNoSchedule, corev1.TaintEffectNoExecute,
	}
)

func checkLabels(flag string, labels map[string]string) error {
	if problems := metavalidation.ValidateLabels(labels, nil); len(problems) > 0 {
		return fmt.Errorf("%s: %s", helmvalues.Name(flag), problems[0].ErrorBody())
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
