package etcdkeeper

import (
	"context"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/etcdkeeper/plan"
)

const (
	driftInterval = time.Minute
	// idleScanInterval is also how long a node must be idle before a member leaves it.
	// It is cluster-autoscaler's default for removing an unneeded node.
	idleScanInterval = 10 * time.Minute
)

// An observer builds the planner's input, and remembers for how long conditions
// have held. A new one starts all timeouts again, which only delays steps.
type observer struct {
	client *Client
	etcd   Etcd

	clocks [plan.MaxSlots]clock
	setUID types.UID
	// watched holds the hostnames of the members' nodes and of the listed ones.
	watched []string

	// last is the last call of [Etcd.Observe].
	last struct {
		all     []Server
		running []bool
		members []plan.Member
		alone   bool
	}

	autoscaling         autoscaling
	idleOnce            map[string]bool
	driftDue, idleDueAt time.Time
}

// clock holds since when a slot has been down, and lost.
type clock struct {
	slot       plan.Slot
	down, lost time.Time
}

// since returns for how long a condition has held.
func since(start *time.Time, holds bool) time.Duration {
	if !holds {
		*start = time.Time{}
		return 0
	}
	if start.IsZero() {
		*start = time.Now()
	}
	return time.Since(*start)
}

// observe also returns the hostnames of the world's nodes, by name.
func (ob *observer) observe(
	ctx context.Context, o *Objects, spec Spec,
) (w plan.World, hostnames map[string]string, err error) {
	status := o.Set.Status
	ob.setUID = o.Set.UID
	w = plan.World{State: o.Record.State, Want: spec.Members, Listed: spec.Nodes}
	w.Updating = status.ObservedGeneration < o.Set.Generation || status.UpdatedReplicas < status.Replicas ||
		slices.ContainsFunc(o.Pods[:], unready)
	if err := ob.observeMembers(ctx, o, spec, &w); err != nil {
		return w, nil, err
	}
	ob.watched = slices.Clone(w.Listed)
	for _, slot := range w.State.Slots {
		if node := w.DataNode(slot.Index); node != "" {
			ob.watched = append(ob.watched, node)
		}
	}
	// In the usual case, a few nodes suffice.
	pod := &o.Set.Spec.Template.Spec
	if len(ob.watched) > 0 {
		selector := corev1.LabelHostname + " in (" + strings.Join(ob.watched, ",") + ")"
		if w.Nodes, hostnames, err = ob.client.nodes(ctx, selector, pod, ob.autoscaling); err != nil {
			return w, nil, err
		}
	}
	leftover := false
	for i := range o.Claims {
		leftover = leftover || o.stale(w.State, i)
	}
	if leftover || w.Unsettled() || plan.Next(w).Action != plan.None {
		if w.Nodes, hostnames, err = ob.client.nodes(ctx, "", pod, ob.autoscaling); err != nil {
			return w, nil, err
		}
	}
	for _, slot := range w.State.Slots {
		i := slot.Index
		m := &w.Members[i]
		c := &ob.clocks[i]
		if p := o.Pods[i]; p != nil && !o.stale(w.State, i) && p.DeletionTimestamp == nil {
			m.PodNode = hostnames[p.Spec.NodeName]
		} else if p != nil && !w.State.OnNodes && !o.stale(w.State, i) {
			m.PodNode = hostnames[p.Spec.NodeName] // It may be stuck on an unreachable node.
		}
		slot.Role = ""
		if c.slot != slot {
			*c = clock{slot: slot}
		}
		m.DownFor, m.LostFor = since(&c.down, !m.Healthy), since(&c.lost, w.Lost(i))
	}
	return w, hostnames, nil
}

func (ob *observer) observeMembers(ctx context.Context, o *Objects, spec Spec, w *plan.World) error {
	var all []Server
	var running []bool
	namespace := ob.client.namespace
	for i, pod := range o.Pods {
		all = append(all, Server{address(namespace, i, spec.ClientPort), address(namespace, i, spec.PeerPort)})
		running = append(running, pod != nil && pod.Status.PodIP != "" && !o.stale(w.State, i))
	}
	members, quorum, err := ob.etcd.Observe(ctx, all, running)
	if err != nil {
		return err
	}
	w.Quorum = quorum
	ob.last.all = all
	ob.last.running = running
	ob.last.members = members
	ob.last.alone = len(w.State.Slots) == 1
	for i, m := range members {
		claim := o.Claims[i]
		pod := o.Pods[i]
		stale := o.stale(w.State, i)
		if claim != nil {
			m.Claim = string(claim.UID)
		}
		if claim != nil && !stale {
			m.VolumeNode = hostnameOf(o.volume(i, claim.Spec.VolumeName))
		}
		if pod != nil && !stale {
			m.Terminating, m.Unschedulable = pod.DeletionTimestamp != nil, unschedulable(pod)
		}
		w.Members[i] = m
	}
	return nil
}

// sameMembers reports whether etcd has a quorum, and its members are as last observed.
func (ob *observer) sameMembers(ctx context.Context) bool {
	if ob.last.alone {
		return true // No other member needs protection, and its pod's status shows a failure.
	}
	ctx, cancel := context.WithTimeout(ctx, busyInterval) // A pass judges slow members.
	defer cancel()
	members, quorum, err := ob.etcd.Observe(ctx, ob.last.all, ob.last.running)
	return err == nil && quorum && slices.EqualFunc(members, ob.last.members, func(a, b plan.Member) bool {
		a.Index = b.Index
		return a == b
	})
}

// watchAutoscalers updates the nodes that autoscalers would remove, if that is due.
func (ob *observer) watchAutoscalers(ctx context.Context) error {
	now := time.Now()
	if len(ob.watched) == 0 || now.Before(ob.driftDue) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, driftInterval)
	defer cancel()
	ob.driftDue = now.Add(driftInterval)
	drifted, err := ob.client.drifted(ctx)
	if err != nil {
		return err
	}
	ob.autoscaling.drifted = drifted
	if now.Before(ob.idleDueAt) {
		return nil
	}
	ob.idleDueAt = now.Add(idleScanInterval)
	idle, err := ob.client.idle(ctx, func(hostname string) bool { return slices.Contains(ob.watched, hostname) })
	if err != nil {
		return err
	}
	// Members leave only if two scans in a row have found one of them on an idle node.
	before := ob.idleOnce
	ob.idleOnce = idle
	ob.autoscaling.idle = nil
	if len(before) > 0 {
		ob.autoscaling.idle = idle
	}
	return nil
}
