package causes

import (
	"fmt"
	"slices"

	"causeway/lb/outcome"
)

// The node's own firewall drops packets after the datapath has recorded them as forwarded,
// so only the node's status has evidence of that.

// NodesWithoutExternalReplies returns the nodes, as CLUSTER/NODE, whose pods' connections
// to external hosts got no reply.
func (t Traffic) NodesWithoutExternalReplies() (nodes []string) {
	for _, item := range t.Items {
		a := attemptOf(item)
		if a != nil && a.lacksExternalReply() && !slices.Contains(nodes, a.record.Node) {
			nodes = append(nodes, a.record.Node)
		}
	}
	return nodes
}

func (a *attempt) lacksExternalReply() bool {
	external := a.to.Cluster == "" && a.to.IP.IsValid()
	return external && a.connection != nil && a.failure == outcome.FailureUnanswered && a.record.Total.ReplyPackets == 0
}

// forwardProblem returns the problem with the FORWARD policy that explains an attempt, or "".
func (d *diagnosis) forwardProblem(a *attempt) string {
	if !a.lacksExternalReply() {
		return ""
	}

	for _, p := range d.NodeProblems[a.record.Node] {
		if p.DropsForwarded(a.to.IP.Is6()) {
			return p.Message
		}
	}
	return ""
}

func (d *diagnosis) forwardDropped(a *attempt) finding {
	node := a.record.Node
	problem := d.forwardProblem(a)
	return like(ForwardDropped, blocker, node, func(f *finding) (string, string) {
		return fmt.Sprintf("connections from %s to %s get no reply, and %s reports: %s", f.clients(), f.target, node, problem), ""
	})
}
