package etcdkeeper

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s"
	"causeway/k8s/etcdkeeper/plan"
)

const (
	labelKarpenterPool = "karpenter.sh/nodepool"
	noScaleDown        = "cluster-autoscaler.kubernetes.io/scale-down-disabled"
	// AutoscalerStatus names cluster-autoscaler's ConfigMap in kube-system.
	AutoscalerStatus = "cluster-autoscaler-status"
	// taintCandidate is cluster-autoscaler's mark on a node that it may remove soon.
	taintCandidate = "DeletionCandidateOfClusterAutoscaler"
)

// removalTaints mark a node that an autoscaler is draining. Karpenter used the last
// one before v1. They count even if the members tolerate every taint.
var removalTaints = []string{"ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption"}

// spotLabels mark nodes that the cloud may reclaim.
var spotLabels = map[string]string{
	"karpenter.sh/capacity-type": "spot", "eks.amazonaws.com/capacityType": "SPOT",
	"cloud.google.com/gke-spot": "true", "cloud.google.com/gke-preemptible": "true",
	"kubernetes.azure.com/scalesetpriority": "spot",
}

// Risk ranks how likely a node is to be removed: 0 for one that no autoscaler owns, up to 3
// for a spot instance. Control plane nodes and those with scale-down-disabled have the risk 0,
// unless they are Karpenter's, which have 2, or spot instances.
func Risk(n *corev1.Node) int {
	for key, value := range spotLabels {
		if n.Labels[key] == value {
			return 3
		}
	}
	_, controlPlane := n.Labels["node-role.kubernetes.io/control-plane"]
	switch {
	case n.Labels[labelKarpenterPool] != "":
		return 2
	case controlPlane || n.Annotations[noScaleDown] == "true":
		return 0
	}
	return 1 // cluster-autoscaler does not mark the nodes of its groups.
}

// autoscaling holds the nodes that autoscalers would remove, by name. They do not
// taint a node whose pods they cannot evict, so the member has to go first.
// It leaves a drifted node within about a minute. It leaves one that has been idle for 10 to
// 20 minutes only for a busy node of no higher risk, and never a node that the user has
// listed.
type autoscaling struct{ idle, drifted map[string]bool }

// nodes returns the nodes with a label selector by hostname, and each name's hostname.
func (c *Client) nodes(
	ctx context.Context, selector string, pod *corev1.PodSpec, a autoscaling,
) (all map[string]plan.Node, hostnames map[string]string, err error) {
	all = map[string]plan.Node{}
	hostnames = map[string]string{}
	err = each(ctx, c, nodes, metav1.ListOptions{LabelSelector: selector}, func(n *corev1.Node) {
		if hostname := n.Labels[corev1.LabelHostname]; hostname != "" {
			all[hostname] = describeNode(n, pod, a, time.Now())
			hostnames[n.Name] = hostname
		}
	})
	return all, hostnames, err
}

func describeNode(n *corev1.Node, pod *corev1.PodSpec, a autoscaling, now time.Time) plan.Node {
	node := plan.Node{Zone: n.Labels[corev1.LabelTopologyZone], Risk: Risk(n)}
	silent := false
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady {
			node.Ready = c.Status == corev1.ConditionTrue
			node.Unreachable = c.Status == corev1.ConditionUnknown
			node.Steady = node.Ready && now.Sub(c.LastTransitionTime.Time) >= plan.SteadyAfter
			silent = node.Unreachable && now.Sub(c.LastTransitionTime.Time) >= plan.ReplaceAfter
		}
	}
	candidate := slices.ContainsFunc(n.Spec.Taints, func(t corev1.Taint) bool { return t.Key == taintCandidate })
	switch {
	case silent || !takesMember(n, pod):
		node.Fitness = plan.Leaving
	case a.drifted[n.Name]:
		node.Fitness = plan.Outdated
	case a.idle[n.Name] || candidate:
		node.Fitness = plan.Unneeded
	}
	return node
}

// takesMember ignores the taints of a node that is not ready: most such nodes come
// back, and those of a new cluster wait for etcd.
func takesMember(n *corev1.Node, pod *corev1.PodSpec) bool {
	if n.Spec.Unschedulable || n.DeletionTimestamp != nil || k8s.UnsupportedNode(n) != "" {
		return false
	}
	for key, value := range pod.NodeSelector {
		if has, ok := n.Labels[key]; !ok || has != value {
			return false
		}
	}
	return !slices.ContainsFunc(n.Spec.Taints, func(taint corev1.Taint) bool {
		if slices.Contains(removalTaints, taint.Key) {
			return true
		}
		ignored := taint.Effect == corev1.TaintEffectPreferNoSchedule || taint.Key == corev1.TaintNodeNotReady ||
			taint.Key == corev1.TaintNodeUnreachable
		return !ignored && !slices.ContainsFunc(pod.Tolerations, func(t corev1.Toleration) bool {
			return (t.Key == "" || t.Key == taint.Key) && (t.Effect == "" || t.Effect == taint.Effect) &&
				(t.Operator == corev1.TolerationOpExists || t.Value == taint.Value)
		})
	})
}

// drifted returns the nodes that Karpenter wants to replace.
func (c *Client) drifted(ctx context.Context) (map[string]bool, error) {
	type nodeClaim struct {
		Status struct {
			NodeName   string             `json:"nodeName"`
			Conditions []metav1.Condition `json:"conditions"`
		} `json:"status"`
	}
	found := map[string]bool{}
	err := each(ctx, c, nodeClaims, metav1.ListOptions{}, func(claim *nodeClaim) {
		if meta.IsStatusConditionTrue(claim.Status.Conditions, "Drifted") {
			found[claim.Status.NodeName] = true
		}
	})
	return found, err
}

// idle returns the autoscaled nodes that run only DaemonSets and Causeway. It returns
// none unless a node that matters is among them, which spares a list of all pods.
func (c *Client) idle(ctx context.Context, matters func(hostname string) bool) (map[string]bool, error) {
	status, err := get[corev1.ConfigMap](ctx, ClientOf(c.dynamic, metav1.NamespaceSystem), configMaps, AutoscalerStatus)
	if err != nil && !apierrors.IsForbidden(err) {
		return nil, err
	}
	idle := map[string]bool{}
	watched := []string{}
	if err := each(ctx, c, nodes, metav1.ListOptions{}, func(n *corev1.Node) {
		if n.Labels[labelKarpenterPool] != "" || (status != nil && Risk(n) > 0) {
			idle[n.Name] = true
			if matters(n.Labels[corev1.LabelHostname]) {
				watched = append(watched, n.Name)
			}
		}
	}); err != nil {
		return nil, err
	}
	dropBusy := func(selector string) error {
		running := metav1.ListOptions{FieldSelector: selector + "status.phase!=Succeeded,status.phase!=Failed"}
		return each(ctx, ClientOf(c.dynamic, ""), pods, running, func(p *corev1.Pod) {
			owner := metav1.GetControllerOf(p)
			if p.Namespace != c.namespace && (owner == nil || (owner.Kind != "DaemonSet" && owner.Kind != nodes.name)) {
				delete(idle, p.Spec.NodeName)
			}
		})
	}
	for _, name := range watched {
		if err := dropBusy("spec.nodeName=" + name + ","); err != nil {
			return nil, err
		}
		if idle[name] {
			return idle, dropBusy("")
		}
	}
	return nil, nil
}
