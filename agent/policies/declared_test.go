package policies

import (
	"path/filepath"
	"testing"

	"causeway/kvstore"
)

func TestStaleNodeRevertsNoPolicy(t *testing.T) {
	onNode(t, func(n *testNode) {
		current, stale := n.config.File, filepath.Join(t.TempDir(), "policies.json")
		startNode := func(file string) { n.config.File = file; n.restart() }
		startNode(stale)
		_, err := n.declared.apply(n.Context(), acceptWest)
		n.must(err)
		n.advance(retryInterval)

		startNode(current)
		n.apply(cnp("client", toFriend))
		_, err = n.declared.delete(n.Context(), "Consent/west")
		n.must(err)
		n.advance(retryInterval)

		n.config.Store = kvstore.NewMemory().Client()
		for i, file := range []string{stale, current, stale} {
			startNode(file)
			stored, err := n.declared.list(n.Context())
			n.must(err)
			_, accepted := stored[acceptWest.Ref]
			if len(stored) != 1 || accepted != (i == 0) || n.cfg.view().accepts("west") != accepted {
				n.Errorf("start %d: etcd has %v, and the node %v", i, stored, n.cfg.view().declared())
			}
		}
	})
}
