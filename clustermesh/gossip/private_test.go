package gossip

import (
	"slices"
	"testing"
	"time"

	"causeway/identity"
)

// A node that was isolated suspects the others privately. The cluster has no
// verdict to correct, so the node must drop its own, watcher or not.
func TestPrivateVerdictEndsWhenTheNodeIsBack(t *testing.T) {
	var live []identity.NodeName
	for _, name := range []string{"a", "b", "c", "d"} {
		live = append(live, identity.NodeName{Cluster: "east", Node: name})
	}
	subject := live[0]
	now := time.Now()
	for _, self := range live[1:] {
		d := newDetector(self, Timing{})
		d.joined(subject, now)
		w := detectorInput{
			live: live,
			nodes: map[identity.NodeName]nodeInfo{subject: {
				verdict: identity.NodeAlive, private: identity.NodeSuspect,
			}},
		}
		if actions := d.tick(w, now); !slices.ContainsFunc(actions, func(action any) bool {
			i, ok := action.(issueVerdict)
			return ok && i.subject == subject && i.state == identity.NodeAlive
		}) {
			t.Errorf("%s keeps suspecting a member: %+v", self, actions)
		}
	}
}
