package policies

import (
	"testing"
	"time"
)

func TestOnlySelectedPodsWaitForASlowEnforcer(t *testing.T) {
	onNode(t, func(n *testNode) {
		const slow = time.Second
		n.pod("east", "client", "10.1.1.2")
		n.apply(cnp("client", toFriend))
		n.kernel.afterWrite = func() { time.Sleep(slow / 10) }

		other := n.pod("east", "other", "10.1.1.3")
		began := time.Now()
		n.must(n.Admit(n.Context(), other))
		if waited := time.Since(began); waited > unselectedWait {
			n.Errorf("a pod without policies waited %v", waited)
		}

		// The enforcer is still busy with the earlier pod, and has not read this policy.
		put(n, n.tables.Documents, n.parse("east", cnp("late", toFriend)))
		late := n.pod("east", "late", "10.1.1.4")
		n.must(n.Admit(n.Context(), late))
		n.want(late, other, false)
	})
}
