package etcdkeeper

import (
	"context"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/etcdkeeper/plan"
)

// Objects holds the Kubernetes objects of etcd. Missing ones are nil.
type Objects struct {
	Record *Record
	Set    *appsv1.StatefulSet
	Pods   [plan.MaxSlots]*corev1.Pod
	Claims [plan.MaxSlots]*corev1.PersistentVolumeClaim
	// Volumes holds those that are or were reserved for a slot's claim.
	Volumes [plan.MaxSlots][]*corev1.PersistentVolume
}

func indexOf(name string, nameOf func(int) string) int {
	for i := range plan.MaxSlots {
		if name == nameOf(i) {
			return i
		}
	}
	return -1
}

// read reads the record first, so that a write that is conditional on its version
// is based on objects that are at least as new. allVolumes includes provisioned
// volumes that have lost their claim, which takes a list of the cluster's.
func (c *Client) read(ctx context.Context, allVolumes bool) (o *Objects, err error) {
	o = &Objects{}
	if o.Record, err = c.Record(ctx); err != nil {
		return nil, err
	}
	if o.Set, err = get[appsv1.StatefulSet](ctx, c, statefulSets, plan.Name); err != nil {
		return nil, err
	}
	ours := metav1.ListOptions{LabelSelector: storeSelector}
	if err := each(ctx, c, pods, ours, func(p *corev1.Pod) {
		if i := indexOf(p.Name, plan.PodName); i >= 0 {
			o.Pods[i] = p
		}
	}); err != nil {
		return nil, err
	}
	if err := each(ctx, c, claims, ours, func(claim *corev1.PersistentVolumeClaim) {
		if i := indexOf(claim.Name, plan.ClaimName); i >= 0 {
			o.Claims[i] = claim
		}
	}); err != nil {
		return nil, err
	}
	add := func(v *corev1.PersistentVolume) {
		if v != nil && v.Spec.ClaimRef != nil && v.Spec.ClaimRef.Namespace == c.namespace {
			if i := indexOf(v.Spec.ClaimRef.Name, plan.ClaimName); i >= 0 {
				o.Volumes[i] = append(o.Volumes[i], v)
			}
		}
	}
	if allVolumes {
		ours.LabelSelector = ""
	}
	if err := each(ctx, c, volumes, ours, add); err != nil {
		return nil, err
	}
	for i, claim := range o.Claims {
		if claim != nil && claim.Spec.VolumeName != "" && o.volume(i, claim.Spec.VolumeName) == nil {
			v, err := get[corev1.PersistentVolume](ctx, c, volumes, claim.Spec.VolumeName)
			if err != nil {
				return nil, err
			}
			add(v)
		}
	}
	return o, nil
}

func (o *Objects) volume(index int, name string) *corev1.PersistentVolume {
	i := slices.IndexFunc(o.Volumes[index], func(v *corev1.PersistentVolume) bool { return v.Name == name })
	if i >= 0 {
		return o.Volumes[index][i]
	}
	return nil
}

// OnNode reports whether a volume is one of Causeway's directories on a node.
func OnNode(v *corev1.PersistentVolume) bool {
	return v.Spec.HostPath != nil && v.Labels["app.kubernetes.io/name"] == "causeway"
}

// hostnameOf returns the only node that can use a volume, or "".
func hostnameOf(v *corev1.PersistentVolume) string {
	if v == nil || v.Spec.NodeAffinity == nil || v.Spec.NodeAffinity.Required == nil ||
		len(v.Spec.NodeAffinity.Required.NodeSelectorTerms) != 1 {
		return ""
	}
	for _, match := range v.Spec.NodeAffinity.Required.NodeSelectorTerms[0].MatchExpressions {
		if match.Key == corev1.LabelHostname && match.Operator == corev1.NodeSelectorOpIn && len(match.Values) == 1 {
			return match.Values[0]
		}
	}
	return ""
}

// stale reports whether a slot's claim holds data that the state has given up.
func (o *Objects) stale(s plan.State, index int) bool {
	claim := o.Claims[index]
	slot := s.Slot(index)
	switch {
	case claim == nil:
		return false
	case slot == nil || string(claim.UID) == slot.StaleClaim:
		return true
	}
	return s.OnNodes && claim.Spec.VolumeName != "" && claim.Spec.VolumeName != slot.Volume
}

// ordinals returns the StatefulSet's first ordinal and its number of pods.
func ordinals(set *appsv1.StatefulSet) (start, replicas int) {
	if set.Spec.Ordinals != nil {
		start = int(set.Spec.Ordinals.Start)
	}
	return start, int(*set.Spec.Replicas)
}

// unready is false for a missing pod. Disruption budgets go by readiness, which lags
// behind a member's health.
func unready(p *corev1.Pod) bool {
	return p != nil && !slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

func unschedulable(p *corev1.Pod) bool {
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodScheduled && c.Reason == corev1.PodReasonUnschedulable
	})
}
