package gossip

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/scope"
)

func (n *node) publishSlice(namespace string) (key string) {
	key = "slices/" + n.row.Cluster + "/" + namespace + "/shop/" + n.row.Name
	n.mu.Lock()
	n.owned[key] = true
	n.mu.Unlock()
	version := identity.Version{Incarnation: n.Incarnation, Sequence: 1}
	n.Publish(Entry{Key: key, Version: version, Value: []byte(namespace)})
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

// setExports limits what a cluster exports to west.
func (m *mesh) setExports(cluster string, toWest scope.Namespaces) {
	exports := map[string]scope.Namespaces{"east": {}, "north": {}, "west": toWest}
	delete(exports, cluster)
	for _, n := range m.nodes {
		if n.row.Cluster == cluster {
			n.SetScopes(exports)
		}
	}
}

// showsSlice treats the namespaces that start with "local" as local.
func showsSlice(export scope.Namespaces, e Entry) bool {
	namespace := strings.Split(e.Key, "/")[2]
	return export.Has(namespace) && !strings.HasPrefix(namespace, "local")
}

func only(namespaces ...string) scope.Namespaces {
	set, _ := scope.Only(namespaces...)
	return set
}

func meshWithSecrets(t *testing.T) *mesh {
	m := newMesh(t)
	for _, name := range []string{"east/n1", "east/n2", "west/n1", "north/n1", "north/n2"} {
		n := m.add(name)
		n.Shows = showsSlice
		n.SetSealSecret(mac(nil, []byte(n.row.Cluster)))
	}
	for cluster := range m.clusters() {
		m.setExports(cluster, scope.Namespaces{})
	}
	m.start()
	return m
}

// wantHidden waits for several state syncs, and checks that a node has not received
// some entries, and that no node offers a word in plaintext.
func (m *mesh) wantHidden(from, word string, keys ...string) {
	m.Helper()
	time.Sleep(time.Minute)
	for _, key := range keys {
		if _, ok := m.nodes[from].entry(key); ok {
			m.Errorf("%s has received %s", from, key)
		}
	}
	for name, n := range m.nodes {
		n.mu.Lock()
		refused := len(n.refused)
		n.mu.Unlock()
		if n.offers(word) || refused > 0 {
			m.Errorf("%s offers a hidden name, or has rejected %d messages", name, refused)
		}
	}
}

func TestEntriesReachOnlyThePeersThatMaySeeThem(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		east := m.nodes["east/n1"]
		north := m.nodes["north/n1"]
		m.awaitEntry("north/n2", east.publishSlice("secret-earlier"))

		m.setExports("east", only("web"))
		m.eventually("no node still offers the entry", func() string {
			for name, n := range m.nodes {
				if n.offers("secret") {
					return name + " does"
				}
			}
			return ""
		})
		time.Sleep(3 * time.Second) // every node has east's facts
		hidden := east.publishSlice("secret")
		m.awaitEntry("east/n2", hidden)
		m.awaitEntry("north/n2", hidden)
		m.awaitEntry("west/n1", east.publishSlice("web"))
		third := north.publishSlice("secret")
		m.awaitEntry("east/n2", third)
		m.awaitEntry("west/n1", third) // north exports it
		m.wantHidden("west/n1", "secret", hidden)

		// etcd has none of the entries, so they are sealed again.
		m.setExports("east", only("web", "secret"))
		m.awaitEntry("west/n1", hidden)
		m.setExports("east", only("secret"))
		narrowed := m.nodes["east/n2"].publishSlice("web")
		m.awaitEntry("north/n2", narrowed)
		m.wantHidden("west/n1", "web", narrowed)

		m.setExports("east", scope.Namespaces{})
		m.awaitEntry("west/n1", narrowed)
		m.awaitEntry("west/n1", east.publishSlice("later"))

		m.setExports("east", scope.None())
		m.killNode("east/n2")
		m.waitState("east/n2", identity.NodeDead, "east/n2")
	})
}

func TestResealedEntryIsForwarded(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		m.setExports("east", only("web"))
		owner := m.nodes["east/n1"]
		other := m.nodes["east/n2"]
		key := owner.publishSlice("secret")
		m.awaitEntry("east/n2", key)
		m.setExports("east", only("secret"))
		sequence := func(n *node) uint64 {
			n.Gossip.mu.Lock()
			defer n.Gossip.mu.Unlock()
			return n.deltas.ledger.get(owner.privacy.sealer.keyOf(key)).Sequence
		}
		m.eventually("a node that knows the entry offers it to the new reader", func() string {
			if sequence(other) != sequence(owner) {
				return "it has the previous copy"
			}
			return ""
		})
	})
}

func TestLocalEntriesStayInTheCluster(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		east := m.nodes["east/n1"]
		local := east.publishSlice("local-secret")
		m.awaitEntry("east/n2", local)
		m.awaitEntry("west/n1", east.publishSlice("web"))
		m.wantHidden("west/n1", "secret", local)
	})
}

func TestNodeWithoutTheSealSecretSendsNothingHidden(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		for _, name := range []string{"east/n1", "west/n1"} {
			m.add(name).Shows = showsSlice
		}
		east := m.nodes["east/n1"]
		m.nodes["west/n1"].SetSealSecret(NewKey())
		m.setExports("east", only("web"))
		m.start()
		m.wantHidden("west/n1", "secret", east.publishSlice("secret"))

		east.SetSealSecret(NewKey())
		m.awaitEntry("west/n1", east.publishSlice("web"))
	})
}

func TestSealedDeltaOpensOnlyForItsReaders(t *testing.T) {
	sealerOf := func(cluster string) *sealer {
		s := newSealer(identity.NodeName{Cluster: cluster, Node: "n1"}, []byte(cluster))
		s.wraps.setSecret(mac(nil, []byte(cluster)))
		s.wraps.active = s.wraps.epochs[0]
		return s
	}
	east := sealerOf("east")
	north := sealerOf("north")
	west := sealerOf("west")
	renewed := sealerOf("north")
	renewed.wraps.setSecret(NewKey())
	peers := []string{"no valid key", string(make([]byte, 32)), north.wraps.active.public}
	grants := Delta{Cluster: "east", Node: "n1", Value: east.wraps.grants("east", append(peers, west.wraps.active.public))}
	for _, s := range []*sealer{north, west, renewed} {
		s.wraps.receive(&grants)
	}

	entry := Delta{Cluster: "east", Node: "n1", Key: "addresses/east/10.0.1.5", Sequence: 7, Value: []byte("value")}
	own := east.wraps.active.public
	sealed := east.seal(entry, append([]string{own}, peers...))
	var received Delta
	if err := decode(encode(&sealed), &received); err != nil {
		t.Fatal(err)
	}
	moved := received
	stolen := received
	moved.Key = east.keyOf("addresses/east/10.0.1.6")
	stolen.Node = "n2"
	facts := east.seal(Delta{Cluster: "east", Node: "n1", Key: "facts/east/n1"}, []string{own})
	if west.open(&received) || east.open(&moved) || east.open(&stolen) || east.open(&facts) {
		t.Error("a delta opens for another cluster, under another key or signer, or without being an entry")
	}
	for _, s := range []*sealer{east, north, renewed} {
		d := received
		if !s.open(&d) || !bytes.Equal(encode(d.inner), encode(&entry)) || d.local {
			t.Errorf("%s opened %+v", s.self, d.inner)
		}
	}
}

func TestEntriesArriveWhileSealSecretsChange(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		m.setExports("east", only("web"))
		time.Sleep(3 * time.Second)
		for _, cluster := range []string{"east", "north", "east"} {
			secret := NewKey()
			for _, node := range []string{"n1", "n2"} { // n2 is away from etcd at first
				m.nodes[cluster+"/"+node].SetSealSecret(secret)
				for range 8 {
					began := time.Now()
					key := m.nodes["east/n1"].publishSlice("n" + Fingerprint(NewKey()))
					m.awaitEntry("east/n2", key)
					m.awaitEntry("north/n2", key)
					if took := time.Since(began); took > 2*time.Second {
						t.Errorf("the entry waited %v for a state sync", took)
					}
					time.Sleep(time.Second / 2)
				}
			}
		}
	})
}

// Only east is connected with both of the others, but all three have the gossip keys.
func TestEntriesAreHiddenFromAPeersPeers(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshWithSecrets(t)
		for _, n := range m.nodes {
			if n.row.Cluster != "east" {
				n.SetScopes(map[string]scope.Namespaces{"east": {}})
				n.SetPeers([]string{"east"})
			}
		}
		time.Sleep(3 * time.Second) // every node has east's facts

		key := m.nodes["north/n1"].publishSlice("secret")
		m.awaitEntry("east/n2", key)
		m.awaitEntry("west/n1", m.nodes["east/n2"].publishSlice("web"))
		m.wantHidden("west/n1", "secret", key)
	})
}
