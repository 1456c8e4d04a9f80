package e2e

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// westDialsEast has east behind a load balancer, and all other clusters dial out.
func westDialsEast(o testbed.Options) testbed.Options {
	o.NAT, o.NATOf = testbed.NATDialOut, map[string]testbed.NAT{"east": testbed.NATLoadBalancer}
	return o
}

// mustJoin is join that must succeed and print all parts.
func (m *mesh) mustJoin(to, cluster string, parts ...string) {
	m.Helper()
	said, code := m.join(to, cluster)
	m.Logf("connect in %s:\n%s", cluster, said)
	if code != 0 {
		m.Fatalf("connect exits with %d", code)
	}
	m.wantPrinted(said, parts...)
}

// linkKeys returns the keys in a node's copy of a peer record, in base64.
func (m *mesh) linkKeys(cluster, node, peer string) (keys []string) {
	m.Helper()
	var record records.Peer
	text, err := os.ReadFile(m.stateFile(cluster, node, "peers", peer, "record.json"))
	if err == nil {
		err = json.Unmarshal(text, &record)
	}
	if err != nil || record.Transit == nil {
		m.Fatalf("%s/%s has no transit record of %s: %v", cluster, node, peer, err)
	}
	for _, k := range record.Transit.Keys {
		keys = append(keys, base64.StdEncoding.EncodeToString(k.Key))
	}
	return keys
}

func (m *mesh) stateFile(cluster, node string, path ...string) string {
	return m.bed.Internals().Path(append([]string{cluster, node, "state"}, path...)...)
}

// wantKeysGone waits until no file of a node has one of the keys.
func (m *mesh) wantKeysGone(cluster, node string, keys []string) {
	m.Helper()
	m.eventually(cluster+"/"+node+" has dropped the link keys", func() (found string) {
		_ = filepath.WalkDir(m.bed.Internals().Path(cluster, node), func(path string, d os.DirEntry, err error) error {
			if err == nil && d.Type().IsRegular() {
				if text, _ := os.ReadFile(path); containsAny(string(text), keys) {
					found = path
				}
			}
			return nil
		})
		return found
	})
}

func containsAny(text string, parts []string) bool {
	for _, part := range parts {
		if strings.Contains(text, part) {
			return true
		}
	}
	return false
}

// wantUnprivilegedTransit checks the threads of a node's transit process, and
// that it can read no private key in the node's state but its own.
func (m *mesh) wantUnprivilegedTransit(cluster, node string) {
	m.Helper()
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", m.transitPID(cluster, node)))
	if len(threads) == 0 {
		m.Fatalf("%s/%s has no transit process", cluster, node)
	}
	const none = ":\t0000000000000000\n"
	lines := []string{"Uid:\t64733\t64733\t64733\t64733\n", "CapPrm" + none, "CapBnd" + none, "NoNewPrivs:\t1"}
	for _, thread := range threads {
		status, err := os.ReadFile(thread)
		for _, want := range lines {
			if !bytes.Contains(status, []byte(want)) {
				m.Errorf("%s lacks %q: %v", thread, want, err)
			}
		}
	}
	_ = filepath.Walk(m.stateFile(cluster, node), func(path string, info os.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && info.Mode()&0o006 != 0 && filepath.Ext(path) != ".crt" {
			m.Errorf("%s has mode %s, so the transit process can use it", path, info.Mode())
		}
		return nil
	})
}

// The clusters have the same node, pod and Service addresses, and west only dials out.
func TestConnectThroughTransit(t *testing.T) {
	testenv.Default(t)
	testenv.Measures(t)
	t.Parallel()
	m := behindNAT(t, westDialsEast(testbed.Options{Nodes: 2}))
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node2", "shop")

	began := time.Now()
	said, code := m.join("west", "east")
	promiseWithin(t, "rejecting a token of the dial-only cluster", time.Since(began), 2*time.Second)
	m.wantPrinted(said, "create the token here, in east, and run connect in west")
	if code != 1 || m.peerOf("east", "west") != nil {
		t.Errorf("with west's token, connect exits with %d, or has changed something", code)
	}

	m.mustJoin("east", "west", "west dials east at transit.east.example:443", "path: transit over UDP")
	m.allTalk(east, west)
	m.wantUnprivilegedTransit("east", "node1")
	if verdict := m.troubleshoot("east", "west"); verdict != "" {
		t.Error(verdict)
	}

	if err := m.bed.BlockUDP(t.Context(), "west", true); err != nil {
		t.Fatal(err)
	}
	m.waitPrinted("west/node1", "allow UDP from this cluster's transit nodes to transit.east.example:443", "troubleshoot", "east")
	m.allTalk(east, west)

	keys := m.linkKeys("west", "node1", "east")
	m.command("east/node1", "clustermesh", "disconnect", "west")
	m.waitPrinted("west/node2", "peer left", "peers", "east")
	for _, cluster := range []string{"east", "west"} {
		m.wantKeysGone(cluster, "node1", keys)
	}
}

// The CA holders reach each other through their agents. UDP is blocked throughout.
func TestTransitWithNodeCredentials(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	m := behindNAT(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west", "north"}, Nodes: 2, NodeCredentials: true, BlockUDP: true}))
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	north := m.server("north", "node1", "shop")
	m.mustJoin("east", "west", "path: transit over TLS")
	m.mustJoin("east", "north", "not connected with west, which cannot be reached: neither it nor north exposes a transit port")
	m.allTalk(east, west)
	m.allTalk(east, north)
	m.wantFlowsFrom("west", "east/node1", "east/node2", "west/node1", "west/node2")
	m.command("east/node1", "clustermesh", "certs", "rotate", "peer", "west")
	m.waitHealthy("east", "west", "north")

	keys := m.linkKeys("west", "node1", "east")
	dir := t.TempDir()
	var backup api.Backup
	m.command("west/node1", "clustermesh", "kvstore", "backup", filepath.Join(dir, "backup"))
	if text, err := os.ReadFile(filepath.Join(dir, "backup")); err != nil || json.Unmarshal(text, &backup) != nil || !strings.Contains(fmt.Sprintf("%s", backup.Entries), keys[0]) {
		t.Errorf("the backup lacks the link key: %v", err)
	}
	m.command("west/node1", "clustermesh", "bundle", "--output", filepath.Join(dir, "bundle.tgz"))
	shown := m.command("west/node1", "sh", "-c", "clustermesh status -o json; clustermesh peers -o json; zcat "+filepath.Join(dir, "bundle.tgz"))
	if containsAny(shown, keys) {
		t.Error("the status or the bundle has the link key")
	}

	end := m.keepConnection("west", west.Name, m.peerOf("west", "east").Aliases.Local(east.Address))
	m.wantPrinted(m.command("west/node1", "clustermesh", "node", "revoke", "node2"), "done: peer east: replaced this cluster's user and certificate, and the link key")
	m.wantKeysGone("east", "node1", keys)
	m.wantKeysGone("west", "node1", keys)
	if requests, err := end(); err != nil || requests == 0 {
		t.Errorf("after %d requests on one connection: %v", requests, err)
	}
	m.talk(west, m.server("east", "node2", "late")) // west's watch has resumed

	if err := m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	m.waitPrinted("west/node1", "allow TCP, and if possible UDP, from this cluster's transit nodes to transit.east.example:443", "troubleshoot", "east")
	m.waitPrinted("east/node1", "from the transit nodes of west to transit.east.example:443", "troubleshoot", "west")
}

// Nothing is exposed, and then the only exposed port is unreachable.
func TestConnectSaysWhatToExpose(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "nft", "haproxy")
	t.Parallel()
	m := sameRanges(t, westDialsEast(testbed.Options{Clusters: []string{"east", "west", "north"}}))
	if err := m.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	for to, want := range map[string]string{"north": "one cluster needs a transit port", "east": "from this cluster to transit.east.example:443"} {
		began := time.Now()
		said, code := m.join(to, "west")
		limit := 5 * time.Second
		if to == "east" {
			limit = 13 * time.Second // A transit port gets time for a handshake at the longest RTT.
		}
		promiseWithin(t, "finding no path to "+to, time.Since(began), limit)
		t.Log(said)
		m.wantPrinted(said, want)
		if code != 1 || m.peerOf("west", to) != nil || m.peerOf(to, "west") != nil {
			t.Errorf("connect exits with %d, or has changed something", code)
		}
	}
}

// The nodes reach each other, but only over TCP. Then a cluster that only dials out
// brings a second exposed cluster into its mesh.
func TestConnectFallsBackToTransit(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "nft", "haproxy")
	t.Parallel()
	m := sameRanges(t, testbed.Options{
		Clusters: []string{"east", "west", "north"}, SharedNetwork: []string{"east", "west"},
		NAT: testbed.NATLoadBalancer, NATOf: map[string]testbed.NAT{"west": testbed.NATDialOut},
	})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	north := m.server("north", "node1", "shop")
	m.command("east/node1", "nft", "add table inet closed; add chain inet closed in { type filter hook prerouting priority -300; }; add rule inet closed in udp dport { 51871, 51872 } iifname != lo drop")
	m.mustJoin("east", "west", "the direct path does not carry all traffic: trying the transit path", "path: transit over UDP")
	m.mustJoin("north", "west", "in north: connected with east")
	m.allTalk(east, west, north)
	m.waitHealthy("east", "west", "north")
}
