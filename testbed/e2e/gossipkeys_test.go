package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// rotateGossipKeys runs the three commands without a pause, and returns the old key.
func (m *mesh) rotateGossipKeys(cluster string) (old string) {
	m.Helper()
	m.command(cluster+"/node1", "clustermesh", "keyring", "add")
	keys := m.gossipKeys(cluster)
	m.command(cluster+"/node1", "clustermesh", "keyring", "use", keys[1])
	m.command(cluster+"/node1", "clustermesh", "keyring", "remove", keys[0])
	return keys[0]
}

// awaitGossipKey waits until the clusters share one key that is not old, and returns it.
func (m *mesh) awaitGossipKey(old string, clusters ...string) (key string) {
	m.Helper()
	m.eventually("the clusters share a new gossip key", func() string {
		key = m.gossipKeys(clusters[0])[0]
		for _, c := range clusters {
			if keys := m.gossipKeys(c); key == old || !slices.Equal(keys, []string{key}) {
				return fmt.Sprintf("%s has %v, %s has %s, and the old key is %s", c, keys, clusters[0], key, old)
			}
		}
		return ""
	})
	return key
}

func (m *mesh) joinWith(to, cluster string, flags ...string) {
	m.Helper()
	if said, code := m.join(to, cluster, flags...); code != 0 {
		m.Fatal(said)
	}
	m.wantConnected(to, cluster)
	m.wantConnected(cluster, to)
}

func (m *mesh) wantNobodySuspected(since time.Time, clusters ...string) {
	m.Helper()
	for _, c := range clusters {
		for _, change := range m.membersOn(c + "/node1").Transitions {
			failed := []string{string(identity.NodeSuspect), string(identity.NodeDead), string(identity.Unreachable)}
			of, _, _ := strings.Cut(change.Subject, "/")
			if change.At.After(since) && slices.Contains(clusters, of) && slices.Contains(failed, change.To) {
				m.Errorf("%s has seen %+v", c, change)
			}
		}
	}
}

// West and north are connected only with east.
func TestGossipKeysRotateBehindAHub(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	all := []string{"east", "west", "north"}
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{
		Clusters: all, Unconnected: true, NodeCredentials: true, SharedCredentials: []string{"east"},
	})}
	m.joinWith("east", "north", "--introduce=false")
	m.joinWith("east", "west", "--introduce=false", "--export", "none", "--import", "none")
	began := time.Now()
	key := m.awaitGossipKey(m.rotateGossipKeys("west"), all...)
	m.waitHealthy(all...)
	m.wantNobodySuspected(began, all...)

	m.command("east/node1", "clustermesh", "disconnect", "west")
	key = m.awaitGossipKey(key, "east", "north")
	if slices.Contains(m.gossipKeys("west"), key) {
		t.Error("the disconnected cluster has the new key")
	}
	m.waitHealthy("east", "north")
	m.wantNobodySuspected(began, "east", "north")
}

func TestRotationWaitsForANodeWithoutEtcd(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{})}
	m.waitHealthy("east", "west")
	began := time.Now()
	m.inject(m.bed.Partition(t.Context(), testbed.Partition{A: "east/node2", B: "east/kvstore", Loss: 100}))
	said, _ := run(t, m.bed, "east/node1", "clustermesh", "keyring", "add")
	m.wantPrinted(said, "node east/node2 does not have the keys")
	m.inject(m.bed.HealAll(t.Context()))
	keys := m.gossipKeys("east")
	m.waitPrinted("east/node2", keys[1], "keyring", "list")
	m.command("west/node1", "clustermesh", "keyring", "use", keys[1])
	m.waitHealthy("east", "west")
	m.wantNobodySuspected(began, "east", "west")
}

// loseGossipKeys restarts east with an empty etcd and no key file, and restores a backup.
func (m *mesh) loseGossipKeys(backup string) {
	m.Helper()
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(agent)
	m.kill(store)
	in := m.bed.Internals()
	m.inject(errors.Join(os.RemoveAll(in.Path("east", "kvstore", "data")), os.Remove(in.GossipKey("east", "node1"))))
	m.inject(os.RemoveAll(in.Path("east", "node1", "state", "peers")))
	m.start(agent) // without etcd, this does not wait for an ok status
	m.start(store)
	etcd := m.store("east")
	m.eventually("east has generated a key", func() string {
		if _, err := etcd.Get(m.Context(), gossipkeys.RingKey); err != nil {
			return err.Error()
		}
		return ""
	})
	m.command("east/node1", "clustermesh", "kvstore", "restore", backup)
}

func TestPeersRepairTheGossipKeysOfAnOldBackup(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east", "west", "north"}, Nodes: 1})}
	backup := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", backup)
	old := m.rotateGossipKeys("west")
	current := m.awaitGossipKey(old, "east", "west", "north")

	// North is down, and west cannot send its keys yet.
	north := testbed.Victim{Kind: "agent", Cluster: "north", Node: "node1"}
	m.kill(north)
	const lock = "causeway/private/v1/merging"
	m.inject(m.store("west").Put(t.Context(), lock, []byte("test")))
	m.loseGossipKeys(backup)
	differ := fmt.Sprintf("the gossip keys differ: this node encrypts with %s, and west/node1 with %s", old, current)
	m.waitPrinted("east/node1", differ, "status", "--verbose")
	m.waitPrinted("east/node1", differ, "troubleshoot", "west")

	m.inject(m.store("west").Delete(t.Context(), lock))
	m.wantConnected("east", "west")
	if got := m.awaitGossipKey(old, "east", "west"); got != current {
		t.Errorf("the mesh has the key %s instead of %s, which cuts off north", got, current)
	}
	m.start(north)
	m.awaitGossipKey(current, "east", "west", "north")
	m.waitHealthy("east", "west", "north")
}

func TestGossipKeysWithThePreviousRelease(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	parallel(t)
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1, Unconnected: true})}
	m.startPrevious("west", "node1")
	m.joinWith("east", "west")
	backup := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", backup)

	m.awaitGossipKey(m.rotateGossipKeys("west"), "east", "west")
	old := m.rotateGossipKeys("east")
	m.awaitGossipKey(old, "east", "west")
	m.waitHealthy("east", "west")

	m.loseGossipKeys(backup)
	m.awaitGossipKey(old, "east", "west")
	m.wantConnected("east", "west")
	m.wantConnected("west", "east")
}

// wantSealedGossip checks that new pods become known everywhere while no etcd runs.
func (m *mesh) wantSealedGossip(pod string) {
	m.Helper()
	clusters := []string{"east", "west"}
	m.waitHealthy(clusters...)
	for _, c := range clusters {
		m.kill(testbed.Victim{Kind: "kvstore", Cluster: c})
	}
	var pods []*testbed.PodStatus
	for _, c := range clusters {
		pods = append(pods, m.server(c, "node1", pod+"-"+c))
		for _, on := range []string{"east/node1", "east/node2", "west/node1", "west/node2"} {
			m.waitPrinted(on, pod+"-"+c, "address", "list")
		}
	}
	m.talk(pods[0], pods[1])
	for _, c := range clusters {
		m.start(testbed.Victim{Kind: "kvstore", Cluster: c})
	}
}

func TestSealedGossipAcrossARollback(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	parallel(t)
	m := newUnconnected(t, 2, "east", "west")
	m.joinWith("east", "west")
	m.rotateGossipKeys("east")
	capture := m.captureGossip("west")
	m.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--export", "default")
	capture.await("sealed/east/node1/keys")
	m.wantSealedGossip("upgraded")
	m.startPrevious("west", "node2")
	m.wantSealedGossip("mixed")
	m.startPrevious("west", "node1")
	m.wantSealedGossip("released")
	m.waitHealthy("east", "west")

	const key = "bm90LWluLWdvc3NpcC1ub3QtaW4tZ29zc2lwLTEyMzQ="
	raw, err := gossip.ParseKey(key)
	m.inject(err)
	m.command("east/node1", "sh", "-c", "echo "+key+" | clustermesh keyring add --stdin")
	capture.await(gossip.Fingerprint(raw))
	plain, _, _ := capture.decrypt()
	m.wantWithout("gossip", plain, "upgraded-east", "mixed-east", "released-east", string(raw))
}
