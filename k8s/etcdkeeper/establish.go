package etcdkeeper

import (
	"context"
	"path"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"

	"causeway/k8s/etcdkeeper/plan"
)

// Survey reads etcd's objects, including volumes that outlived the namespace.
func (c *Client) Survey(ctx context.Context) (*Objects, error) { return c.read(ctx, true) }

// Existing returns the layout of the data that exists, or nil if there is none. The
// volumes reveal it if the state is missing.
func (o *Objects) Existing() *plan.State {
	var s plan.State
	for i := range plan.MaxSlots {
		for _, v := range o.Volumes[i] {
			s.Generation = max(s.Generation, generationOf(v, i))
		}
		v := o.dataVolume(i)
		if v == nil {
			continue
		}
		slot := plan.Slot{Index: i, Role: plan.Voter, Volume: v.Name}
		if OnNode(v) {
			slot.Dir, slot.Node, s.OnNodes = path.Clean(v.Spec.HostPath.Path), hostnameOf(v), true
			s.Token, _, _ = strings.Cut(strings.TrimPrefix(slot.Dir, plan.DataRoot+"/"), "/")
		}
		s.Slots = append(s.Slots, slot)
	}
	if o.Record != nil && (len(s.Slots) > 0 || o.Set != nil) {
		return &o.Record.State
	}
	if len(s.Slots) == 0 {
		return nil
	}
	s.Members = len(s.Slots) - 1 + len(s.Slots)%2 // An even number was in transition.
	return &s
}

// Used reports whether a member may have written data.
func (o *Objects) Used() bool {
	s := o.Existing()
	if s == nil {
		return false
	}
	// kubectl apply creates the first claim before the setup Job runs.
	if first := o.Pods[0]; o.Record == nil && !s.OnNodes && len(s.Slots) == 1 && o.Set != nil {
		return (first != nil && first.Status.Phase != corev1.PodPending) ||
			o.dataVolume(s.Slots[0].Index).CreationTimestamp.Before(&o.Set.CreationTimestamp)
	}
	return slices.ContainsFunc(s.Slots, func(s plan.Slot) bool { return s.Role != "" })
}

func generationOf(v *corev1.PersistentVolume, index int) int {
	n, _ := strconv.Atoi(strings.TrimPrefix(v.Name, plan.PodName(index)+"-")) // The first has no suffix.
	return n
}

// dataVolume returns the volume that has a slot's newest data, or nil.
func (o *Objects) dataVolume(index int) (newest *corev1.PersistentVolume) {
	if claim := o.Claims[index]; claim != nil && claim.DeletionTimestamp == nil && claim.Spec.VolumeName != "" {
		return o.volume(index, claim.Spec.VolumeName)
	}
	for _, v := range o.Volumes[index] {
		if v.DeletionTimestamp == nil && v.Spec.PersistentVolumeReclaimPolicy == corev1.PersistentVolumeReclaimRetain &&
			(newest == nil || !v.CreationTimestamp.Before(&newest.CreationTimestamp)) {
			newest = v
		}
	}
	return newest
}

// Setup configures [Client.Establish].
type Setup struct {
	Spec Spec
	// Pod holds the members' scheduling constraints, and Size is that of a volume.
	Pod  *corev1.PodSpec
	Size resource.Quantity
}

// Establish prepares a first start, or a start with retained data. It stores the state
// unless one exists, and provides its volumes. It returns that state.
func (c *Client) Establish(ctx context.Context, setup Setup) (state plan.State, err error) {
	const attempts = 5 // Controllers and other Jobs may write at the same time.
	for range attempts {
		state, err = c.establish(ctx, setup)
		if !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) {
			break
		}
	}
	return state, err
}

func (c *Client) establish(ctx context.Context, setup Setup) (plan.State, error) {
	o, err := c.Survey(ctx)
	if err != nil {
		return plan.State{}, err
	}
	if o.Record == nil || o.Existing() == nil {
		if err := c.storeFirstState(ctx, o, setup); err != nil {
			return plan.State{}, err
		}
		if o, err = c.Survey(ctx); err != nil {
			return plan.State{}, err
		}
	}
	if o.Record == nil {
		return plan.State{}, apierrors.NewConflict(corev1.Resource(configMaps.resource), StateName, nil)
	}
	s := o.Record.State
	changes := c.provide(o, s, setup.Size)
	if o.Set != nil {
		changes = append(changes, c.keepReplicas(o)...)
	}
	return s, apply(ctx, changes)
}

// keepReplicas prepares the StatefulSet for being applied without replicas, which
// would reset them to 1. It also starts an etcd that was scaled to 0.
func (c *Client) keepReplicas(o *Objects) []change {
	if *o.Set.Spec.Replicas == 0 {
		return c.scale(o, o.Record.State)
	}
	// Server-side apply keeps a field that has another owner.
	return []change{func(ctx context.Context) error {
		return c.applyNamed(ctx, statefulSets, fieldManager, &fields{
			"metadata": fields{"name": plan.Name}, "spec": fields{"replicas": int64(*o.Set.Spec.Replicas)},
		})
	}}
}

func (c *Client) storeFirstState(ctx context.Context, o *Objects, setup Setup) error {
	all, _, err := c.nodes(ctx, "", setup.Pod, autoscaling{})
	if err != nil {
		return err
	}
	w := plan.World{Nodes: all, Listed: setup.Spec.Nodes}
	if existing := o.Existing(); existing != nil {
		w.State = *existing
	} else {
		w.State.OnNodes = setup.Spec.OnNodes
	}
	if w.State.Token == "" {
		w.State.Token = setup.Spec.Token
	}
	if !o.Used() {
		w.State.Members = setup.Spec.Members
		if w.State.Members == 0 {
			w.State.Members = fittingMembers(all)
		}
		for i := range w.State.Slots {
			w.State.Slots[i].Role = ""
		}
	}
	w.State.Nonce = newNonce()
	r := &Record{State: plan.Fill(w)}
	if o.Record != nil {
		r.version = o.Record.version
	}
	return c.save(ctx, r, setup.Spec)
}

// fittingMembers returns 3, or 1 if fewer nodes can run a member.
func fittingMembers(all map[string]plan.Node) int {
	fit := 0
	for _, n := range all {
		if n.Fitness < plan.Leaving {
			fit++
		}
	}
	if fit < 3 {
		return 1
	}
	return 3
}
