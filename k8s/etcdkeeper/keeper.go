package etcdkeeper

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/wait"
	"causeway/k8s/etcdkeeper/plan"
)

const (
	// busyInterval separates passes while anything changes, and idleInterval otherwise.
	// Disruption budgets cover the delay.
	busyInterval = 500 * time.Millisecond
	idleInterval = 3 * time.Second
	// resyncInterval separates passes while etcd is healthy and no watch reports a change.
	resyncInterval = time.Minute
	// passTimeout bounds a pass. Another keeper takes over only after turnTimeout.
	passTimeout = 15 * time.Second
	turnTimeout = passTimeout + 5*time.Second
	// stuckAfter is how long passes may fail before status reports it.
	stuckAfter = time.Minute
)

// A Server is a slot's client and peer address, as "host:port".
type Server struct{ Client, Peer string }

// Etcd observes and changes the membership.
type Etcd interface {
	// Observe sets the fields of each plan.Member that etcd reveals.
	Observe(ctx context.Context, all []Server, running []bool) (members []plan.Member, quorum bool, err error)
	Promote(ctx context.Context, id uint64) error
	// Remove returns false if the member had to hand over its leadership first.
	Remove(ctx context.Context, id, successor uint64) (removed bool, err error)
}

// A Keeper runs in a replica of the controller.
type Keeper struct {
	Client *Client
	Etcd   Etcd
	// Authority returns the CA's certificate and key, in PEM.
	Authority func() (cert, key []byte)
	// Instance is unique among the replicas.
	Instance string
	Log      *slog.Logger

	observer observer
	inputs   inputs
	// settledUntil is how long the last pass holds if its inputs stay the same.
	settledUntil time.Time
	// version is the state's last seen resource version, and changed when that was.
	version string
	changed time.Time
	// failing is since when passes fail with lastErr.
	failing time.Time
	lastErr error
}

// Run keeps etcd in shape until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	k.observer.client = k.Client
	k.observer.etcd = k.Etcd
	defer k.inputs.running.Wait()
	defer k.resign(ctx)
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		if !k.inputs.changed() && time.Now().Before(k.settledUntil) && k.observer.sameMembers(ctx) {
			continue
		}
		if err := k.observer.watchAutoscalers(ctx); err != nil && ctx.Err() == nil {
			k.Log.Warn("failed to check which nodes autoscalers want to remove; will retry", "error", err)
		}
		busy, err := k.watchedPass(ctx)
		switch {
		case err == nil || ctx.Err() != nil:
			k.lastErr = nil
		case apierrors.IsConflict(err): // Another keeper was first.
		default:
			if k.lastErr == nil {
				k.failing = time.Now()
			}
			if k.lastErr == nil || k.lastErr.Error() != err.Error() {
				k.Log.Info("a change to etcd has to wait; will retry", "error", err)
			}
			k.lastErr = err
		}
		pause = idleInterval
		if busy && (k.lastErr == nil || time.Since(k.failing) < stuckAfter) {
			pause = busyInterval
		}
	}
}

// watchedPass runs a pass, and watches its inputs if it has found nothing to do.
func (k *Keeper) watchedPass(ctx context.Context) (busy bool, err error) {
	read := queries{}
	k.Client.queries = &read
	k.settledUntil = time.Time{}
	busy, err = k.pass(ctx)
	k.Client.queries = nil
	if err != nil || k.settledUntil.IsZero() {
		k.settledUntil = time.Time{}
		read = nil
	}
	k.inputs.follow(ctx, k.Client, read)
	return busy, err
}

// settled reports whether no timeout is running that could lead to a step.
func settled(w plan.World) bool {
	return w.Quorum && !autoscaled(w) && !slices.ContainsFunc(w.State.Slots, func(s plan.Slot) bool {
		return !w.Members[s.Index].Healthy || w.Lost(s.Index) || w.Nodes[w.DataNode(s.Index)].Unreachable
	})
}

// pass observes once, and takes at most one step.
func (k *Keeper) pass(ctx context.Context) (busy bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	c := k.Client
	spec, err := c.spec(ctx)
	if spec == nil {
		return false, err // Causeway is being installed or removed.
	}
	authority := k.keepAuthority(ctx)
	o, err := c.read(ctx, false)
	if err != nil || o.Set == nil || o.Set.DeletionTimestamp != nil {
		return err == nil, err
	}
	size := *o.Set.Spec.VolumeClaimTemplates[0].Spec.Resources.Requests.Storage()
	if o.Record == nil {
		_, err := c.Establish(ctx, Setup{Spec: *spec, Pod: &o.Set.Spec.Template.Spec, Size: size})
		return true, err
	}
	var step plan.Step
	var changes []change
	var w plan.World
	report := plan.Report{NoQuorum: "etcd is stopped, because its StatefulSet has 0 replicas: " +
		"run kubectl -n " + c.namespace + " scale statefulset " + plan.Name + " --replicas 1"}
	if *o.Set.Spec.Replicas == 0 {
		k.observer.clocks = [plan.MaxSlots]clock{}
	} else {
		var hostnames map[string]string
		if w, hostnames, err = k.observer.observe(ctx, o, *spec); err != nil {
			return false, err
		}
		step, report = plan.Next(w), plan.Describe(w)
		// The remaining pods look evictable until the removed one is seen as not ready.
		holdAll := step.Action == plan.Remove && w.Members[step.Index].Healthy && !w.Members[step.Index].Learner
		changes = slices.Concat(c.provide(o, w.State, size), c.scale(o, w.State), c.discard(o, w, hostnames),
			c.protect(o, w, holdAll), c.nudge(o, w))
		busy = step.Action != plan.None || len(changes) > 0 || joining(w)
	}
	if authority != "" {
		report.Problems = []string{authority}
		report.LacksCA = true
	}
	if k.lastErr != nil && time.Since(k.failing) >= stuckAfter {
		report.Problems = append(report.Problems, "the controller cannot change etcd: "+k.lastErr.Error())
	}
	if !busy && authority == "" && k.lastErr == nil && o.Record.holder == "" && settled(w) {
		k.settledUntil = time.Now().Add(resyncInterval)
		if len(k.observer.watched) > 0 {
			k.settledUntil = k.observer.driftDue // Autoscalers are polled.
		}
	}
	return busy, k.act(ctx, o.Record, *spec, w, step, changes, report)
}

// joining reports whether a member is about to need the keeper.
func joining(w plan.World) bool {
	return slices.ContainsFunc(w.State.Slots, func(s plan.Slot) bool {
		return s.Role != plan.Voter && w.Members[s.Index].DownFor < stuckAfter
	})
}

// autoscaled reports whether an autoscaler wants one of the nodes. Keepers learn that
// at different times, so one keeps the turn, or the others would undo its moves.
func autoscaled(w plan.World) bool {
	for _, n := range w.Nodes {
		if n.Fitness == plan.Unneeded || n.Fitness == plan.Outdated {
			return true
		}
	}
	return false
}

// act takes the turn by writing the record, which fails if another keeper has written
// it since the observation began.
func (k *Keeper) act(
	ctx context.Context, r *Record, spec Spec, w plan.World, step plan.Step, changes []change, report plan.Report,
) error {
	if r.version != k.version {
		k.version = r.version
		k.changed = time.Now()
	}
	work := step.Action != plan.None || len(changes) > 0
	keep := autoscaled(w)
	age := time.Since(k.changed)
	held := r.holder != ""
	switch {
	case held && !isHolder(r.holder, k.Instance) && age < turnTimeout:
		return nil
	case !work && held == keep && (!keep || age < turnTimeout/4) && jsonText(report) == jsonText(r.Report):
		return nil
	}
	r.Report = report
	r.holder = ""
	if work || keep {
		r.holder = k.Instance + " " + time.Now().UTC().Format(time.RFC3339Nano)
	}
	if step.Action != plan.None {
		r.State = step.State
	}
	if step.Action == plan.Save {
		changes = nil // They follow the old state.
	}
	if err := k.Client.save(ctx, r, spec); err != nil {
		return err
	}
	err := apply(ctx, changes)
	done := err == nil
	switch id := w.Members[step.Index].ID; {
	case err != nil:
	case step.Action == plan.Promote:
		err = k.Etcd.Promote(ctx, id)
	case step.Action == plan.Remove:
		done, err = k.Etcd.Remove(ctx, id, w.Members[step.Successor].ID)
	}
	switch {
	case err != nil && step.Reason != "":
		return fmt.Errorf("%s: %w", step.Reason, err)
	case done && step.Loss:
		k.event(ctx, corev1.EventTypeWarning, "MembersLost", step.Reason)
	case done && step.Reason != "":
		k.event(ctx, corev1.EventTypeNormal, "MembersChanging", step.Reason)
	}
	return err
}

// isHolder reports whether the holder field, a name and a time, names an instance.
func isHolder(holder, instance string) bool { return strings.HasPrefix(holder, instance+" ") }

// resign lets another keeper go on at once. This one's node may be the one that
// is being drained.
func (k *Keeper) resign(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	if r, _ := k.Client.Record(ctx); r != nil && isHolder(r.holder, k.Instance) {
		_, _ = k.Client.patch(ctx, configMaps, StateName, fields{ // Otherwise the turn times out.
			"metadata": fields{"resourceVersion": r.version}, "data": fields{holderKey: ""},
		})
	}
}

// spec returns nil if the ConfigMap does not exist.
func (c *Client) spec(ctx context.Context) (*Spec, error) {
	rendered, err := get[corev1.ConfigMap](ctx, c, configMaps, SpecName)
	if rendered == nil || err != nil {
		return nil, err
	}
	spec := &Spec{}
	err = json.Unmarshal([]byte(rendered.Data[SpecKey]), spec)
	if err == nil &&
		!slices.Contains([]int{0, 1, 3, plan.MaxSlots}, spec.Members) {
		err = errors.New("members must be 1, 3 or 5")
	}
	if err != nil {
		return nil, fmt.Errorf("ConfigMap %s/%s: %w", c.namespace, SpecName, err)
	}
	return spec, nil
}

// event logs a message, and records it as an Event of the StatefulSet.
func (k *Keeper) event(ctx context.Context, kind, reason, message string) {
	k.Log.Info("etcd: " + message)
	c := k.Client
	now := metav1.Now()
	if err := c.create(ctx, events, &corev1.Event{
		GenerateName: plan.Name + ".", Namespace: c.namespace,
		InvolvedObject: corev1.ObjectReference{
			APIVersion: "apps/v1", Kind: statefulSets.name, Namespace: c.namespace, Name: plan.Name,
			UID: k.observer.setUID,
		},
		Type: kind, Reason: reason, Message: message, Count: 1, FirstTimestamp: now, LastTimestamp: now,
		Source: corev1.EventSource{Component: "causeway-controller"},
	}); err != nil {
		k.Log.Debug("failed to record an Event", "error", err)
	}
}
