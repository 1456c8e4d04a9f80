package etcdkeeper

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/etcdkeeper/plan"
)

// This file makes the volumes, claims and pods follow the state. Each function
// returns the changes that are due, so that a keeper takes its turn only if there
// are any.

// A change is one write to the API server.
type change func(context.Context) error

func (c *Client) patching(k kind, name string, patch fields) change {
	return func(ctx context.Context) error {
		_, err := c.patch(ctx, k, name, patch)
		return err
	}
}

func (c *Client) deleting(k kind, object metav1.Object, o metav1.DeleteOptions) change {
	return func(ctx context.Context) error { return c.delete(ctx, k, object, o) }
}

func apply(ctx context.Context, changes []change) error {
	for _, do := range changes {
		if err := do(ctx); err != nil {
			return err
		}
	}
	return nil
}

func nodeAffinity(hostname string) *corev1.VolumeNodeAffinity {
	if hostname == "" {
		return nil
	}
	return &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
		MatchExpressions: []corev1.NodeSelectorRequirement{
			{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{hostname}},
		},
	}}}}
}

// volumeOf returns a slot's directory on a node, reserved for its claim. Kubernetes
// binds such a pair whatever the claim's StorageClass is.
func (c *Client) volumeOf(slot plan.Slot, size resource.Quantity) *corev1.PersistentVolume {
	return &corev1.PersistentVolume{
		Name: slot.Volume, Labels: storeLabels(),
		Spec: corev1.PersistentVolumeSpec{
			Capacity:                      corev1.ResourceList{corev1.ResourceStorage: size},
			AccessModes:                   []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
			PersistentVolumeReclaimPolicy: corev1.PersistentVolumeReclaimRetain,
			PersistentVolumeSource: corev1.PersistentVolumeSource{
				HostPath: &corev1.HostPathVolumeSource{Path: slot.Dir, Type: new(corev1.HostPathDirectoryOrCreate)},
			},
			ClaimRef: &corev1.ObjectReference{
				APIVersion: "v1", Kind: claims.name, Namespace: c.namespace, Name: plan.ClaimName(slot.Index),
			},
			NodeAffinity: nodeAffinity(slot.Node),
		},
	}
}

// provide creates the slots' volumes, and frees retained ones for a new claim. It
// comes first, because a claim that finds no volume gets a provisioned one.
func (c *Client) provide(o *Objects, s plan.State, size resource.Quantity) (changes []change) {
	for _, slot := range s.Slots {
		v := o.volume(slot.Index, slot.Volume)
		spec := fields{}
		if v == nil && s.OnNodes {
			changes = append(changes, func(ctx context.Context) error {
				return c.create(ctx, volumes, c.volumeOf(slot, size))
			})
		}
		if v == nil || v.DeletionTimestamp != nil {
			continue
		}
		claim := o.Claims[slot.Index]
		if v.Status.Phase == corev1.VolumeReleased && v.Spec.ClaimRef.UID != "" &&
			(s.OnNodes || claim == nil || claim.Spec.VolumeName == "") {
			spec["claimRef"] = fields{"uid": nil, "resourceVersion": nil}
		}
		if s.OnNodes && v.Spec.NodeAffinity == nil && slot.Node != "" {
			spec["nodeAffinity"] = nodeAffinity(slot.Node)
		}
		if s.OnNodes && v.Spec.Capacity.Storage().Cmp(size) < 0 {
			spec["capacity"] = corev1.ResourceList{corev1.ResourceStorage: size}
		}
		if len(spec) > 0 {
			meta := fields{"resourceVersion": v.ResourceVersion}
			changes = append(changes, c.patching(volumes, v.Name, fields{"metadata": meta, "spec": spec}))
		}
	}
	return changes
}

// scale gives the StatefulSet a pod for each slot.
func (c *Client) scale(o *Objects, s plan.State) []change {
	if start, replicas := ordinals(o.Set); start == s.Slots[0].Index && replicas == len(s.Slots) {
		return nil
	}
	spec := fields{"replicas": len(s.Slots), "ordinals": nil}
	if start := s.Slots[0].Index; start > 0 {
		spec["ordinals"] = fields{"start": start}
	}
	return []change{c.patching(statefulSets, plan.Name, fields{"spec": spec})}
}

// nudge makes the StatefulSet's controller retry a missing pod. It does not watch
// claims, and its backoff after failing on one grows to minutes.
func (c *Client) nudge(o *Objects, w plan.World) []change {
	const patience = 2 * time.Second
	if !slices.ContainsFunc(w.State.Slots, func(s plan.Slot) bool {
		down := w.Members[s.Index].DownFor
		return o.Pods[s.Index] == nil && patience < down && down < plan.ReplaceAfter
	}) {
		return nil
	}
	return []change{c.patching(statefulSets, plan.Name, fields{"metadata": fields{
		"annotations": fields{"causeway.io/retried": time.Now().UTC().Format(time.RFC3339)},
	}})}
}

// discard deletes what the state has given up. The StatefulSet then recreates the
// claim and pod of a slot that still exists.
func (c *Client) discard(o *Objects, w plan.World, hostnames map[string]string) (changes []change) {
	for i, claim := range o.Claims {
		stale := o.stale(w.State, i)
		pod := o.Pods[i]
		if stale && claim.DeletionTimestamp == nil {
			changes = append(changes, c.deleting(claims, claim, metav1.DeleteOptions{}))
		}
		if stale && pod != nil {
			// No kubelet confirms the deletion there. The member has been removed, so
			// it does no harm if it still runs.
			if node, exists := w.Nodes[hostnames[pod.Spec.NodeName]]; !exists || node.Unreachable {
				changes = append(changes, c.deleting(pods, pod, metav1.DeleteOptions{GracePeriodSeconds: new(int64)}))
			} else if pod.DeletionTimestamp == nil {
				changes = append(changes, c.deleting(pods, pod, metav1.DeleteOptions{}))
			}
		}
		for _, v := range o.Volumes[i] {
			slot := w.State.Slot(i)
			if OnNode(v) && v.DeletionTimestamp == nil && (slot == nil || slot.Volume != v.Name) {
				changes = append(changes, c.deleting(volumes, v, metav1.DeleteOptions{}))
			}
		}
	}
	return changes
}

// doNotDisrupt keeps Karpenter from consolidating a pod's node. It ignores the
// hostname affinity of volumes, and would take a member for movable.
const doNotDisrupt = "karpenter.sh/do-not-disrupt"

// protect sets the pods' marks for the disruption budgets and Karpenter. With
// holdAll, no pod may be evicted.
func (c *Client) protect(o *Objects, w plan.World, holdAll bool) (changes []change) {
	mark := func(set bool) any {
		if set {
			return "true"
		}
		return nil
	}
	for i, pod := range o.Pods {
		if pod == nil || pod.DeletionTimestamp != nil {
			continue
		}
		hold := holdAll || w.Held(i)
		pin := w.Pinned(i)
		_, usersOwn := o.Set.Spec.Template.Annotations[doNotDisrupt]
		if hold == (pod.Labels[HoldLabel] != "") && (usersOwn || pin == (pod.Annotations[doNotDisrupt] != "")) {
			continue
		}
		meta := fields{"labels": fields{HoldLabel: mark(hold)}}
		if !usersOwn {
			meta["annotations"] = fields{doNotDisrupt: mark(pin)}
		}
		changes = append(changes, c.patching(pods, pod.Name, fields{"metadata": meta}))
	}
	return changes
}
