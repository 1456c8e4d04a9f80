package api

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// Subject returns what the event is about: a Service, a certificate, a node or a cluster.
func (e Event) Subject() string {
	switch {
	case e.Import != "":
		return GlobalService{Name: e.Service, Import: e.Import}.ShownName()
	case e.Node != "":
		return e.Cluster + "/" + e.Node
	}
	return cmp.Or(e.Service, e.Certificate, e.Peer, e.Cluster)
}

// Describe returns the event as one sentence that starts with its subject. The CLI, the
// UI and Kubernetes Events all use it, so that they tell the same story.
func (e Event) Describe() string { return e.DescribeWithAge("") }

// DescribeWithAge is Describe with a phrase between what happened and why.
func (e Event) DescribeWithAge(age string) string {
	text := e.Subject() + " " + e.predicate()
	if e.Lasted > 0 {
		text += " after " + shortDuration(time.Duration(e.Lasted)*time.Second)
	}
	text += age

	var reasons []string
	for _, lost := range e.Lost {
		reasons = append(reasons, lost.String())
	}
	if e.Reason != "" {
		reasons = append(reasons, e.Reason)
	}
	if len(reasons) > 0 {
		text += ": " + strings.Join(reasons, "; ")
	}

	switch {
	case e.OnlyAt != "":
		text += " (seen only by " + e.OnlyAt + ")"
	case e.Late:
		text += " (noticed when an agent started)"
	}
	return text
}

func (e Event) predicate() string {
	to := strings.Join(e.To, ", ")
	switch e.Kind {
	case EventPeerLost:
		return "is unreachable"
	case EventNodeLost:
		return "is down"
	case EventPeerReturned, EventNodeReturned:
		return "is back"
	case EventDrained:
		return "is drained"
	case EventUndrained:
		return "is no longer drained"
	case EventUpgrading:
		return "is changing versions (" + to + ")"
	case EventUpgraded:
		return "runs " + to + " on all nodes"
	case EventFailover:
		return "failed over to " + to
	case EventServiceDown:
		return "is down"
	case EventRecovered:
		return "is served by " + to + " again"
	case EventUnknown:
		return "is in an unknown state"
	case EventEtcdLost:
		return "cannot reach its etcd"
	case EventEtcdReturned:
		return "reaches its etcd again"
	case EventCertificateExpiring:
		return "expires at " + e.Expires.UTC().Format(time.RFC3339)
	case EventCertificateExpired:
		return "expired at " + e.Expires.UTC().Format(time.RFC3339)
	case EventCertificateRenewed:
		return "was renewed"
	case EventMoved:
		return "moved to " + to
	case EventFlapping:
		return "is flapping, so its changes are left out until it settles"
	}
	return string(e.Kind)
}

// String returns a phrase such as "west is unreachable".
func (l LostCluster) String() string {
	switch l.Why {
	case LostUnreachable:
		return l.Cluster + " is unreachable"
	case LostNodes:
		return "the nodes of its backends in " + l.Cluster + " do not respond"
	case LostNotReady:
		return l.Cluster + " has no ready backend"
	case LostFailing:
		return "its backends in " + l.Cluster + " are failing"
	case LostDrained:
		return "its backends in " + l.Cluster + " are drained"
	}
	return l.Cluster + ": " + l.Why
}

// shortDuration keeps the two largest units.
func shortDuration(d time.Duration) string {
	if d < time.Hour {
		return d.String()
	}
	return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
}
