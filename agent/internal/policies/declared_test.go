package policies

import (
	"path/filepath"
	"testing"

	"causeway/kvstore/fake"
)

func TestStaleNodeRevertsNoPolicy(t *testing.T) {
	onNode(t, func(n *testNode) {
		current := n.config.File
		stale := filepath.Join(t.TempDir(), "policies.json")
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

		n.config.Store = fake.NewMemory().Client()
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

// A damaged entry must not lift a policy, not even after a restart without etcd.
func TestInvalidDocumentKeepsItsLastVersion(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.apply(cnp("client", toFriend))
		valid := *n.cfg.view().declared()[0]
		n.must(n.declared.set.Change(n.Context(), map[string][]byte{valid.Path(): []byte("damaged")}))
		n.advance(retryInterval)

		etcd := fake.NewMemory().Client()
		etcd.Disconnect()
		n.config.Store = etcd
		for range 2 {
			n.restart()
			if has := n.cfg.view().declared(); len(has) != 1 || has[0].Version() != valid.Version() {
				n.Fatalf("the node has %v, want %v", has, valid)
			}
		}
	})
}
