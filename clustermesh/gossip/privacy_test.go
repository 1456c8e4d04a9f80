package gossip

import (
	"bytes"
	"testing"
	"time"

	"causeway/identity"
)

func (n *node) publishSlice(namespace string, publish func(Entry)) (key string) {
	key = "slices/" + n.row.Cluster + "/" + namespace + "/shop/" + n.row.Name
	n.mu.Lock()
	n.owned[key] = true
	n.mu.Unlock()
	version := identity.Version{Incarnation: n.Incarnation, Sequence: 1}
	publish(Entry{Key: key, Version: version, Value: []byte(namespace)})
	return key
}

func (m *mesh) awaitEntry(at, key string) {
	m.Helper()
	m.eventually(at+" has "+key, func() string {
		if _, ok := m.nodes[at].entry(key); !ok {
			return "it has not arrived"
		}
		return ""
	})
}

// offers reports whether a node would send a word to someone who has the gossip
// keys, in any pool.
func (n *node) offers(word string) bool {
	n.Gossip.mu.Lock()
	defer n.Gossip.mu.Unlock()
	for _, e := range n.deltas.ledger.entries {
		if bytes.Contains(encode(&e.Delta), []byte(word)) {
			return true
		}
	}
	return false
}

func (m *mesh) setScoped(cluster string, scoped bool) {
	for _, n := range m.nodes {
		if n.row.Cluster == cluster {
			n.SetScoped(scoped, []string{"known only in " + cluster})
		}
	}
}

func meshWithSecrets(t *testing.T) *mesh {
	m := newMesh(t)
	for _, name := range []string{"east/n1", "east/n2", "west/n1", "north/n1", "north/n2"} {
		m.add(name).row.Scopes = true
	}
	for cluster := range m.clusters() {
		m.setScoped(cluster, false)
	}
	m.start()
	return m
}

func TestScopeLeavesOnlyLiveness(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		east, west, north := m.nodes["east/n1"], m.nodes["west/n1"], m.nodes["north/n1"]
		m.awaitEntry("north/n2", east.publishSlice("secret-earlier", east.Publish))

		m.setScoped("east", true)
		m.eventually("no node still offers the entry", func() string {
			for name, n := range m.nodes {
				if n.offers("secret") {
					return name + " does"
				}
			}
			return ""
		})
		time.Sleep(3 * time.Second) // every node has east's facts
		own, third := east.publishSlice("secret", east.Publish), north.publishSlice("secret", north.Publish)
		m.awaitEntry("east/n2", own)
		m.awaitEntry("north/n2", third)
		time.Sleep(time.Minute) // several state syncs
		for _, key := range []string{own, third} {
			if _, ok := west.entry(key); ok {
				t.Errorf("west has received %s", key)
			}
		}
		for name, n := range m.nodes {
			n.mu.Lock()
			refused := len(n.refused)
			n.mu.Unlock()
			if n.offers("secret") || refused > 0 {
				t.Errorf("%s offers a hidden name, or has rejected %d messages", name, refused)
			}
		}

		m.setScoped("east", false)
		time.Sleep(time.Minute)
		m.awaitEntry("west/n1", east.publishSlice("later", east.Publish))

		m.setScoped("east", true)
		m.killNode("east/n2")
		m.waitState("east/n2", identity.NodeDead, "east/n2")
	})
}

func TestLocalEntriesStayInTheCluster(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		east := m.nodes["east/n1"]
		local := east.publishSlice("secret", east.PublishLocal)
		m.awaitEntry("east/n2", local)
		m.awaitEntry("west/n1", east.publishSlice("web", east.Publish))
		time.Sleep(time.Minute)
		if _, ok := m.nodes["west/n1"].entry(local); ok || east.offers("secret") {
			t.Error("an entry of a local namespace is readable outside its cluster")
		}
	})
}

func TestSealedDeltaOpensOnlyWithItsSecretAndKey(t *testing.T) {
	s, other := newSealer("one"), newSealer("two")
	sealed := s.seal(Delta{Cluster: "east", Node: "n1", Key: "addresses/east/10.0.1.5", Value: []byte("value")})
	var received Delta
	if err := decode(encode(&sealed), &received); err != nil {
		t.Fatal(err)
	}
	moved := received
	moved.Key = s.keyOf("east", "addresses/east/10.0.1.6")
	facts := s.seal(Delta{Cluster: "east", Node: "n1", Key: "facts/east/n1"})
	if other.open(&received) || s.open(&moved) || s.open(&facts) {
		t.Error("a delta opens with another secret, under another key, or without being an entry")
	}
	if !s.open(&received) || received.entry().Key != "addresses/east/10.0.1.5" ||
		string(received.entry().Value) != "value" {
		t.Errorf("opened %+v", received.entry())
	}
}
