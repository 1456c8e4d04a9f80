package gateway

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/routing"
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
	reports map[string]routing.GuardReport
	nodes   map[string]bool
	// applied counts, by version, the cluster's nodes that report it.
	applied map[string]int
	stale   bool
}

func newGuardReports() guardReports {
	return guardReports{reports: map[string]routing.GuardReport{}, nodes: map[string]bool{}, applied: map[string]int{}}
}

// SetGuardReport replaces a node's report.
func (t *Translator) SetGuardReport(node string, report routing.GuardReport) {
	t.countReport(node, -1)
	t.guards.reports[node] = report
	t.countReport(node, 1)
}

// SetMember records whether a node belongs to the cluster, and so has to confirm each guard.
func (t *Translator) SetMember(node string, member bool) {
	if member == t.guards.nodes[node] {
		return
	}

	t.guards.stale = true
	if member {
		t.guards.nodes[node] = true
		t.countReport(node, 1)
		return
	}

	t.countReport(node, -1)
	delete(t.guards.nodes, node)
	delete(t.guards.reports, node)
}

// countReport adds a member's report, or takes it away.
func (t *Translator) countReport(node string, sign int) {
	if !t.guards.nodes[node] {
		return
	}

	report := t.guards.reports[node]
	for _, version := range report.Guards {
		t.guards.applied[version] += sign
		t.guards.stale = true
	}

	for version, why := range report.Unguarded {
		if sign < 0 {
			t.store(unguardedID(version, node), nil)
			continue
		}
		t.store(unguardedID(version, node), &metav1.PartialObjectMetadata{Annotations: map[string]string{annotationWhy: why}})
	}
}

// confirmGuards updates the placeholders of the guards whose confirmation has changed.
func (t *Translator) confirmGuards() {
	if !t.guards.stale {
		return
	}
	t.guards.stale = false

	for version, nodes := range t.guards.applied {
		id := confirmedID(version)
		switch is, was := nodes > 0 && nodes == len(t.guards.nodes), t.objects[id] != nil; {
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
