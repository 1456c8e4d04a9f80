package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

var lostPeer = regexp.MustCompile(`lost the connection with cluster (\w+): run clustermesh kvstore restore`)

// East loses everything but its CA, and its peers cannot reach it to say so.
func TestStatusNamesLostPeers(t *testing.T) {
	testenv.Release(t, testenv.Store)
	parallel(t)
	m := newMeshOf(t, testbed.Options{Clusters: []string{"east", "west", "north", "south"}, Nodes: 1})
	wantLost := func(want ...string) {
		t.Helper()
		m.eventually("status names the lost peers "+strings.Join(want, ", "), func() string {
			out, code := run(t, m.bed, "east/node1", "clustermesh", "status", "--verbose")
			var got []string
			for _, match := range lostPeer.FindAllStringSubmatch(out, -1) {
				got = append(got, match[1])
			}
			if !slices.Equal(got, want) || (code == 0) != (len(want) == 0) {
				return out
			}
			return ""
		})
	}

	m.command("east/node1", "clustermesh", "disconnect", "south")
	backup := filepath.Join(t.TempDir(), "east.json")
	m.command("east/node1", "clustermesh", "kvstore", "backup", backup)

	files := m.bed.Internals()
	m.eventually("the list beside the CA follows the disconnect", func() string {
		list, err := os.ReadFile(filepath.Join(files.PKI("east"), "peers.json"))
		if err == nil && strings.Contains(string(list), "south") {
			return string(list)
		}
		return ""
	})

	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m.kill(agent)
	m.kill(store)
	for _, peer := range []string{"west", "north", "south"} {
		m.inject(m.bed.Partition(t.Context(), testbed.Partition{A: peer, B: "east", Loss: 100}))
	}
	m.inject(os.RemoveAll(files.Path("east", "kvstore", "data")))
	m.inject(os.RemoveAll(m.stateFile("east", "node1", "")))
	m.start(agent) // Without etcd, this does not wait for an ok status.
	m.start(store)
	wantLost("north", "west")

	m.command("east/node1", "clustermesh", "disconnect", "north")
	wantLost("west")

	m.inject(m.bed.HealAll(t.Context()))
	m.command("east/node1", "clustermesh", "kvstore", "restore", backup, "--skip-peer", "north")
	wantLost()
}

// etcd's only member is on the disk of the only node, which is replaced.
func TestKubernetesStatusNamesLostPeers(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, Network: testbed.NetworkAzure})
	k.inBoth(func(cluster string) (string, error) {
		return k.clustermesh("install", "--context", cluster, "--mode", "chained", "--etcd-nodes", "node1")
	})
	k.must("connect", "--context", "east", "--to", "west")

	if err := k.bed.Kill(t.Context(), testbed.Victim{Kind: "cluster", Cluster: "west"}); err != nil {
		t.Fatal(err)
	}
	node, err := k.bed.Nodes().Replace(t.Context(), "east", "node1", testbed.NodeOptions{})
	if err != nil {
		t.Fatal(err)
	}
	k.within(bootWait, "status names the lost peer", func() string {
		out, err := k.clustermesh("status", "--verbose", "--context", "east", "--node", node)
		if err == nil || !lostPeer.MatchString(out) {
			return out
		}
		return ""
	})

	k.must("disconnect", "west", "--context", "east")
	k.must("status", "--context", "east", "--wait", bootWait.String())
}
