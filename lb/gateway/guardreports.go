package gateway

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/lb/routing"
)

// This file turns the nodes' reports on pod guards into placeholder objects, which statuses read.

// kindUnguarded exists for a guard and a node that reports a way past it.
const kindUnguarded = "unguarded pods"

const annotationWhy = "why"

func unguardedID(version, node string) routing.ID {
	return routing.ID{Kind: kindUnguarded, Namespace: version, Name: node}
}

// confirmedID identifies an object that exists while all nodes have applied a guard.
func confirmedID(version string) routing.ID {
	return routing.ID{Kind: "confirmed guard", Name: version}
}

// unguardedPods has the nodes' reasons, under the guard's ID without a node.
var unguardedPods = newTopic[string]("unguarded pods")

func publishUnguarded(r *run, id routing.ID) {
	unguardedPods.publish(r, unguardedID(id.Namespace, ""), "", r.object(id).GetAnnotations()[annotationWhy])
}

// guardReports holds each node's last report. It outlasts the node's agent, as the guards do.
type guardReports struct {
	nodes map[string]guardingNode
	// voters is the number of nodes that must confirm a guard, and applied counts those that have, by version.
	voters  int
	applied map[string]int
	stale   bool
	// started is set once the nodes that the translator has found at first are known.
	started bool
}

type guardingNode struct {
	report routing.GuardReport
	// member is set while the cluster has the node, and stored while etcd has its report.
	member, stored bool
	// joining is set for a new node until its first report. Its pods wait for their policies.
	joining bool
}

func newGuardReports() guardReports {
	return guardReports{nodes: map[string]guardingNode{}, applied: map[string]int{}}
}

// SetGuardReport replaces a node's report. nil means that it has expired.
func (t *Translator) SetGuardReport(node string, report *routing.GuardReport) {
	n := t.guards.nodes[node]
	n.stored = report != nil
	if n.stored {
		n.report = *report
		n.joining = false
	}
	t.replaceNode(node, n)
}

// SetMember records whether a node belongs to the cluster, and so has to confirm each guard.
func (t *Translator) SetMember(node string, member bool) {
	n := t.guards.nodes[node]
	if member == n.member {
		return
	}

	n.member = member
	n.joining = t.guards.started && !n.stored
	t.replaceNode(node, n)
}

func (t *Translator) replaceNode(name string, n guardingNode) {
	t.countNode(name, -1)
	if !n.member && !n.stored {
		delete(t.guards.nodes, name)
		return
	}

	t.guards.nodes[name] = n
	t.countNode(name, 1)
}

// countNode adds a member's report, or takes it away.
func (t *Translator) countNode(name string, sign int) {
	n := t.guards.nodes[name]
	if !n.member || n.joining {
		return
	}

	t.guards.voters += sign
	t.guards.stale = true
	for _, version := range n.report.Guards {
		t.guards.applied[version] += sign
	}

	for version, why := range n.report.Unguarded {
		if sign < 0 {
			t.store(unguardedID(version, name), nil)
			continue
		}
		t.store(unguardedID(version, name), &metav1.PartialObjectMetadata{Annotations: map[string]string{annotationWhy: why}})
	}
}

// confirmGuards updates the placeholders of the guards whose confirmation has changed.
func (t *Translator) confirmGuards() {
	t.guards.started = t.guards.started || t.guards.voters > 0
	if !t.guards.stale {
		return
	}
	t.guards.stale = false

	for version, nodes := range t.guards.applied {
		id := confirmedID(version)
		switch is, was := nodes > 0 && nodes == t.guards.voters, t.objects[id] != nil; {
		case is && !was:
			t.store(id, &metav1.PartialObjectMetadata{})
		case was && !is:
			t.store(id, nil)
		}
		if nodes == 0 {
			delete(t.guards.applied, version)
		}
	}
}
