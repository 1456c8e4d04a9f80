package newnodes

import (
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/boot"
)

// Taint is the controller's. Its value tells it from one that a node pool sets. Agents
// remove it by its key, as do those of 0.6.0 after a rollback.
var Taint = corev1.Taint{Key: boot.TaintNotReadyAutoscaler, Value: "new-node", Effect: corev1.TaintEffectNoSchedule}

const (
	// newFor is how long after its creation a Node counts as new.
	newFor = 10 * time.Minute
	// deselectedGrace is how long the taint holds on a Node that the agents no longer select.
	deselectedGrace = 30 * time.Second
	// podGrace is how long it holds on a selected Node that gets no agent's pod, as when a
	// quota rejects it. A busy DaemonSet controller can take minutes.
	podGrace = 5 * time.Minute
	// startGrace is how long the taint holds while no Node is ready. The pods that the
	// primary plugin needs, such as a cloud controller, may not tolerate it.
	startGrace = 2 * time.Minute
	// pluginGrace is how long it holds while an agent's pod waits for the primary plugin,
	// whose own pod may not tolerate it either.
	pluginGrace = 5 * time.Minute

	// Where agents may not remove the taint, their pods' status must do. An agent joins the
	// CNI chain as it becomes ready, and joinGrace lets the container runtime notice that.
	joinGrace = 5 * time.Second
	// An agent that has run for gateGrace without becoming ready waits for etcd, whose volume
	// may need pods. It is in the chain by then, and holds the pods that need it.
	gateGrace = 2 * time.Minute
)

// cluster has the facts that all Nodes share.
type cluster struct {
	// agents is nil if the DaemonSet does not exist.
	agents *appsv1.DaemonSet
	// agentsUntaint is whether agents have the permission to remove the taint.
	agentsUntaint bool
	anyReady      bool
}

// history is what a replica remembers of a Node.
type history struct {
	// settled is true once the Node has had an agent or a startup taint. It is then never
	// tainted, so a removal by its agent or an administrator is final.
	settled           bool
	wasReady, wasOpen bool

	// Each of these is since when a tainted Node has been in that state.
	deselected, podless, preparing, running, ready time.Time
}

type action int

const (
	keep action = iota
	add
	// remove gives up on the Node's agent, and release acts for it.
	remove
	release
)

// decide records a Node's state, and returns what to do with its taint.
func (h *history) decide(node *corev1.Node, agent agentState, c cluster, now time.Time) action {
	isTainted := hasTaint(node, boot.TaintNotReady) || hasTaint(node, boot.TaintNotReadyAutoscaler)
	h.settled = h.settled || isTainted || agent >= agentExited
	h.wasReady = h.wasReady || isReady(node)
	h.wasOpen = h.wasOpen || (isReady(node) && !hasTaint(node, corev1.TaintNodeNotReady))
	stalled := !c.anyReady && now.Sub(node.CreationTimestamp.Time) > startGrace

	if !slices.ContainsFunc(node.Spec.Taints, isOurs) {
		if !h.settled && !stalled && selects(c.agents, node) && h.isNew(node, c.agents, now) {
			return add
		}
		return keep
	}

	deselected := lasted(&h.deselected, agent == noAgent && !selects(c.agents, node), now) > deselectedGrace
	podless := lasted(&h.podless, agent == noAgent, now) > podGrace
	blocked := lasted(&h.preparing, agent == agentPreparing && !h.wasReady, now) > pluginGrace
	joined := lasted(&h.ready, agent == agentReady, now) > joinGrace
	gated := lasted(&h.running, agent >= agentRunning, now) > gateGrace
	switch {
	case !c.agentsUntaint && (joined || gated):
		return release
	case stalled || deselected || podless || blocked:
		return remove
	}
	return keep
}

// isNew reports whether a Node that has had no agent should wait for one.
func (h *history) isNew(node *corev1.Node, agents *appsv1.DaemonSet, now time.Time) bool {
	created := node.CreationTimestamp.Time
	if h.wasOpen {
		// The taint is late, but still holds further pods. Nodes that were there before the
		// agents stay open, so that a failing installation stops no pods.
		return created.After(agents.CreationTimestamp.Time) && now.Sub(created) < newFor
	}

	// A condition that changed late means that the Node has been ready, as before a reboot.
	return readiness(node).LastTransitionTime.Sub(created) < newFor
}

// lasted records since when a condition holds, and returns for how long it has.
func lasted(since *time.Time, holds bool, now time.Time) time.Duration {
	if !holds {
		*since = time.Time{}
		return 0
	}
	if since.IsZero() {
		*since = now
	}
	return now.Sub(*since)
}

func isOurs(t corev1.Taint) bool { return t.MatchTaint(&Taint) && t.Value == Taint.Value }

func hasTaint(node *corev1.Node, key string) bool {
	return slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == key })
}

func isReady(node *corev1.Node) bool { return readiness(node).Status == corev1.ConditionTrue }

func readiness(node *corev1.Node) corev1.NodeCondition {
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			return c
		}
	}
	return corev1.NodeCondition{}
}
