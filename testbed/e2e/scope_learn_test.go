package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// Names that west must not learn, besides hiddenName.
const (
	// narrowedName is a namespace that east exports to west at first.
	narrowedName = "cellar"
	// laterName is a pod that starts in it after the narrowing.
	laterName = "afterwards"
)

// learnBed has east, with the scoped peer west and the unscoped peer north.
type learnBed struct {
	scopeBed
	gossip *gossipCapture // at west
}

func newLearnBed(t *testing.T, nodes int) learnBed {
	b := learnBed{policyBed: newPolicyBed(t, testbed.Options{
		Unconnected: true, Clusters: []string{"east", "west", "north"}, Nodes: nodes,
	})}
	b.connect("east", "north")
	b.wantConnected("east", "north")
	b.buyer = b.localParty("west/shop/buyer")

	// These entries are still in gossip when west connects. Without a scope, a capture
	// reveals them.
	control := b.captureGossip("north")
	b.web, b.hidden = b.localParty("east/shop/web"), b.localParty("east/"+hiddenName+"/"+hiddenName)
	b.localParty("east/" + narrowedName + "/wine")
	b.applyServices("east",
		scopedService("shop", "cart", "web", globalAnnotation),
		scopedService(narrowedName, "wine", "wine", globalAnnotation),
		scopedService(hiddenName, hiddenName, hiddenName, globalAnnotation))
	control.await(hiddenName + "/" + hiddenName)
	control.stop()

	b.gossip = b.captureGossip("west")
	token, err := b.cli("token", "create", "--export", "shop,"+narrowedName, "--import", "all")
	b.must(err)
	b.command("west/node1", "clustermesh", "connect", strings.TrimSpace(token))
	b.wantConnected("east", "west")
	b.wantConnected("west", "east")
	return b
}

// etcdctlArgs returns the command with which a peer's node reads east's etcd.
func (m *mesh) etcdctlArgs(peer string, args ...string) []string {
	dir := m.bed.Internals().Path(peer, "node1", "state", "peers", "east")
	return append([]string{
		"etcdctl", "--endpoints", plan.KVStoreEndpoint(m.clusterState("east").KVStore.Address),
		"--cacert", filepath.Join(dir, "ca.crt"), "--cert", filepath.Join(dir, "client.crt"),
		"--key", filepath.Join(dir, "client.key"), "--dial-timeout", "30s", "--command-timeout", "30s",
	}, args...)
}

func (m *mesh) etcdctl(peer string, args ...string) string {
	out, _ := run(m.T, m.bed, peer+"/node1", m.etcdctlArgs(peer, args...)...)
	return out
}

// watchAsWest runs etcdctl watch, and returns a function for its output so far.
func (b learnBed) watchAsWest() (output func() string) {
	file, err := os.Create(filepath.Join(b.TempDir(), "watch"))
	b.must(err)
	ctx, cancel := context.WithCancel(b.Context())
	var watching sync.WaitGroup
	args := b.etcdctlArgs("west", "watch", "--prefix", kvstore.Prefix, "--prev-kv")
	watching.Go(func() {
		_, _ = b.bed.Exec(ctx, testbed.Target{Cluster: "west", Node: "node1"}, args, testbed.Stdio{Out: file, Err: file})
	})
	b.Cleanup(func() {
		cancel()
		watching.Wait()
		file.Close()
	})
	output = func() string {
		data, err := os.ReadFile(file.Name())
		b.must(err)
		return string(data)
	}
	b.awaitText("etcdctl watch", output, "heartbeat")
	return output
}

func (m *mesh) awaitText(what string, output func() string, text string) {
	m.Helper()
	m.eventually(what+" has "+text, func() string {
		if out := output(); !strings.Contains(out, text) {
			return fmt.Sprintf("it has %.2000q", out)
		}
		return ""
	})
}

func (m *mesh) wantWithout(where, text string, names ...string) {
	m.Helper()
	for _, name := range names {
		if i := strings.Index(text, name); i >= 0 {
			m.Errorf("%s reveals %s: %q", where, name, text[max(0, i-150):min(len(text), i+150)])
		}
	}
}

// addresses returns the pods that a cluster's first node knows.
func (m *mesh) addresses(cluster string) func() string {
	return func() string {
		client := m.bed.Client(cluster, "node1")
		defer client.Close()
		addresses, err := client.BPFAddresses(m.Context())
		return fmt.Sprint(addresses, err)
	}
}

func (m *mesh) awaitForgotten(cluster, name string) {
	m.Helper()
	m.eventually(cluster+" forgets "+name, func() string {
		if known := m.addresses(cluster)(); strings.Contains(known, name) {
			return known
		}
		return ""
	})
}

// replica starts another pod like an existing one, on the cluster's last node.
func (b learnBed) replica(cluster, namespace, app, name string) *party {
	nodes := b.nodesOf(cluster)
	pod := b.pod(testbed.PodSpec{
		Cluster: cluster, Namespace: namespace, Name: name, Node: nodes[len(nodes)-1],
		Labels: map[string]string{"app": app}, Command: []string{"sleep", "infinity"},
	})
	return &party{cluster + "/" + namespace + "/" + name, b.bed.Internals().PodNS(cluster, name), pod.Address, pod.Address6}
}

func (b learnBed) revision() (revision, count int64) {
	var resp struct {
		Header struct{ Revision int64 }
		Count  int64
	}
	out := b.etcdctl("west", "get", "--prefix", kvstore.Prefix, "--limit", "1", "-w", "json")
	if err := json.NewDecoder(bytes.NewBufferString(out)).Decode(&resp); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	return resp.Header.Revision, resp.Count
}

func (b learnBed) wantEtcdToHide(names ...string) {
	b.Helper()
	all := b.etcdctl("west", "get", "--prefix", kvstore.Prefix)
	b.wantPrinted(all, "services/east/shop/cart", "shop/web")
	b.wantWithout("etcdctl get", all, names...)
	b.wantPrinted(b.etcdctl("north", "get", "--prefix", kvstore.Prefix), names...)

	keys := b.etcdctl("west", "get", "--prefix", kvstore.Prefix, "--keys-only", "--sort-by", "VALUE", "--order", "DESCEND")
	if _, count := b.revision(); count != int64(len(strings.Fields(keys))) {
		b.Errorf("etcd counts %d keys, and lists:\n%s", count, keys)
	}
	b.wantWithout("etcdctl get --keys-only", keys, names...)
	for _, name := range names {
		if out := b.etcdctl("west", "get", "--prefix", kvstore.Prefix+"services/east/"+name); out != "" {
			b.Errorf("etcdctl get of %s prints %s", name, out)
		}
	}
	for _, args := range [][]string{
		{"get", "--prefix", ""}, {"get", "--from-key", kvstore.Prefix}, {"get", "--prefix", kvstore.PrivatePrefix},
		{"lease", "list"}, {"member", "list"}, {"put", kvstore.Prefix + "x", "y"},
	} {
		if out := b.etcdctl("west", args...); !strings.Contains(out, "permission denied") {
			b.Errorf("etcdctl %q prints %s", args, out)
		}
	}
	b.Logf("etcdctl: west reads %d keys without %q, which north reads", len(strings.Fields(keys)), names)
}

func (b learnBed) wantGossipToHide(names ...string) {
	b.Helper()
	b.gossip.await("facts/east/", "sealed/east/")
	b.gossip.awaitSync()
	plain, packets, messages := b.gossip.decrypt()
	b.wantWithout("west's gossip", plain, names...)
	b.Logf("gossip: west decrypts %d packets and %d TCP messages, %d bytes without %q",
		packets, messages, len(plain), names)
}

// wantFlowsToHide makes traffic between west and a hidden pod, which east drops.
func (b learnBed) wantFlowsToHide(hidden *party, name string) {
	b.Helper()
	b.happen(attempt{b.buyer, hidden, "7001", false}, attempt{hidden, b.buyer, "7001", false})
	b.echoOnce(hidden, b.web.at(7001))
	b.echoOnce(b.buyer, b.web.at(7001))
	b.observed("east/node1", "--last 1000 --verdict dropped", "buyer.*"+name)
	b.observed("west/node1", "--last 1000", "buyer.*east/shop/web.*east/node1")
	for _, args := range []string{
		"observe --last 10000 -o json", "observe --last 10000 --verdict dropped", "status -o json", "peers east",
		"service list -o json", "policy status -o json", "policy explain west/shop/buyer " + hidden.at(7001).String(),
	} {
		out, _ := run(b.T, b.bed, "west/node1", append([]string{"clustermesh"}, strings.Fields(args)...)...)
		b.wantWithout("clustermesh "+args, out, name)
	}
	b.Logf("observe: west sees its flows with shop/web at east's node, and none with %q, which east sees", name)
}

// wantNarrowingToHide takes narrowedName out of the scope.
func (b learnBed) wantNarrowingToHide() {
	b.awaitText("west's addresses", b.addresses("west"), narrowedName)
	before, _ := b.revision()
	watch := b.watchAsWest()
	b.setScope("--export", "shop", "--import", "all")
	b.awaitText("etcdctl watch", watch, "compacted")
	b.awaitForgotten("west", narrowedName)
	b.gossip = b.captureGossip("west")
	later := b.replica("east", narrowedName, "wine", laterName)
	b.awaitText("north's addresses", b.addresses("north"), laterName)
	b.wantEtcdToHide(hiddenName, narrowedName, laterName)
	for _, command := range []string{"get", "watch"} {
		out := b.etcdctl("west", command, "--prefix", kvstore.Prefix, "--rev", fmt.Sprint(before))
		b.wantPrinted(out, "compacted")
		b.wantWithout("etcdctl "+command+" --rev", out, hiddenName, narrowedName)
	}
	b.wantFlowsToHide(later, laterName)
	b.wantGossipToHide(hiddenName, narrowedName, laterName)
}

// wantChangesToBeHidden starts pods with hidden names, while west watches.
func (b learnBed) wantChangesToBeHidden() {
	watch := b.watchAsWest()
	b.replica("east", hiddenName, hiddenName, hiddenName+"-2")
	b.replica("north", hiddenName, hiddenName, hiddenName+"-north")
	b.replica("east", "shop", "web", "web-2")
	b.awaitText("etcdctl watch", watch, "shop/web-2")
	b.awaitText("east's addresses", b.addresses("east"), hiddenName+"-north")
	b.wantEtcdToHide(hiddenName)
	b.wantFlowsToHide(b.hidden, hiddenName)
	b.wantGossipToHide(hiddenName)
	b.wantWithout("etcdctl watch", watch(), hiddenName)
}

// wantAnnotationToHide hides a namespace from the unscoped peer with Cilium's annotation.
func (b learnBed) wantAnnotationToHide() {
	const namespace = `{apiVersion: v1, kind: Namespace,
  metadata: {name: ` + narrowedName + `, annotations: {clustermesh.cilium.io/global: "%t"}}}`
	b.apply("east", fmt.Sprintf(namespace, false))
	b.awaitForgotten("north", narrowedName)
	capture := b.captureGossip("north")
	b.replica("east", narrowedName, "wine", "private")
	b.replica("east", hiddenName, hiddenName, "public")
	b.awaitText("north's addresses", b.addresses("north"), hiddenName+"/public")
	b.wantWithout("north's addresses", b.addresses("north")(), narrowedName)
	b.wantWithout("etcdctl as north", b.etcdctl("north", "get", "--prefix", kvstore.Prefix), narrowedName)
	plain, _, _ := capture.decrypt()
	b.wantWithout("north's gossip", plain, narrowedName)

	b.apply("east", fmt.Sprintf(namespace, true))
	b.awaitText("north's addresses", b.addresses("north"), narrowedName+"/private")
}

func TestScopedPeerLearnsNoHiddenName(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "etcdctl")
	parallel(t)
	b := newLearnBed(t, 2)
	b.wantChangesToBeHidden()
	b.wantNarrowingToHide()
	b.wantAnnotationToHide()

	// Without etcd, also after a restart, each peer still gets the pods that it may see.
	store := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
	b.kill(store)
	b.replica("east", hiddenName, hiddenName, hiddenName+"-3")
	b.awaitText("north's addresses", b.addresses("north"), hiddenName+"-3")
	b.kill(agent)
	b.start(agent)
	b.replica("east", hiddenName, hiddenName, hiddenName+"-4")
	b.replica("east", "shop", "web", "web-3")
	for _, cluster := range []string{"east", "north"} {
		b.awaitText(cluster+"'s addresses", b.addresses(cluster), hiddenName+"-4")
	}
	b.awaitText("west's addresses", b.addresses("west"), "web-3")
	b.wantWithout("west's addresses", b.addresses("west")(), hiddenName)
	b.wantGossipToHide(hiddenName, narrowedName)

	b.start(store)
	b.awaitText("east's etcd", func() string { return b.etcdctl("north", "get", "--prefix", kvstore.Prefix) }, hiddenName+"-4")
	b.wantEtcdToHide(hiddenName, narrowedName)
	for _, cluster := range []string{"east", "west", "north"} {
		b.command(cluster+"/node1", "clustermesh", "status", "--wait", "1m")
	}
}
