package pathcheck

import (
	"testing"
	"time"

	"causeway/identity"
)

func TestRepliesThatRestoreANode(t *testing.T) {
	const rtt = 10 * time.Millisecond
	now := time.Now()
	node := &target{node: &identity.Node{}}
	// outage returns the number of replies that end it.
	outage := func(accused bool) (replies int) {
		for !node.confirmed {
			node.markSent(now)
			now = now.Add(tick)
			node.expire(rtt, now)
		}
		if accused {
			node.setAccused(true)
			node.setAccused(false)
		}
		for recovered := false; !recovered; replies++ {
			node.markSent(now)
			now = now.Add(rtt)
			recovered = node.reply(node.sent, time.Time{}, now)
		}
		return replies
	}
	for _, step := range []struct {
		name    string
		after   time.Duration
		accused bool
		want    int
	}{
		{"a slow first handshake", 0, false, 3},
		{"a failure that gossip saw", 0, true, 1},
		{"another one within a minute", 0, true, 1},
		{"another one that gossip did not see", 0, false, 6},
		{"a later one that gossip did not see", flapTime, false, 3},
	} {
		now = now.Add(step.after)
		if got := outage(step.accused); got != step.want {
			t.Errorf("%s: restored by %d replies, want %d", step.name, got, step.want)
		}
	}
}
