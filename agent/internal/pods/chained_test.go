package pods

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"

	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/k8s/watch"
)

// otherPlugin is a CNI plugin that creates its own veths, with the address in
// its configuration.
const otherPlugin = `#!/bin/sh -e
config=$(cat)
pid=$(echo "$CNI_NETNS" | cut -d/ -f3)
case $CNI_COMMAND in
ADD)
	address=$(echo "$config" | sed 's/.*"address":"\([^"]*\)".*/\1/')
	ip link add "o$CNI_CONTAINERID" type veth peer name "$CNI_IFNAME" netns "$pid"
	ip link set "o$CNI_CONTAINERID" up
	nsenter --net="$CNI_NETNS" sh -ec "ip link set $CNI_IFNAME up; ip address add $address/24 dev $CNI_IFNAME"
	cat <<-END
		{"cniVersion":"1.1.0","interfaces":[{"name":"o$CNI_CONTAINERID"},{"name":"$CNI_IFNAME","sandbox":"$CNI_NETNS"}],
		"ips":[{"interface":0,"address":"192.0.2.1/24"},{"interface":1,"address":"$address/24"}],"dns":{"domain":"other"}}
	END
	;;
DEL) ip link del "o$CNI_CONTAINERID" 2>/dev/null || true ;;
VERSION) echo '{"cniVersion":"1.1.0","supportedVersions":["1.1.0"]}' ;;
esac
`

// TestCNIChained runs Causeway's plugin after another one.
func TestCNIChained(t *testing.T) { onNode(t, testCNIChained) }

func testCNIChained(t *testing.T) {
	n := newCNINode(t)
	t.Setenv(pluginLinks, "") // use real interfaces
	n.links = chainedLinks{}
	n.cfg.Node.Chained = true
	n.conf = `,"chained":true`
	if err := os.WriteFile(filepath.Join(n.runtime.Path[0], "other"), []byte(otherPlugin), 0o755); err != nil {
		t.Fatal(err)
	}
	give := func(address string) { n.before = fmt.Sprintf(`{"type":"other","address":%q},`, address) }
	linkOf := func(s *libcni.RuntimeConf) bool {
		t.Helper()
		_, there, err := datapath.ChainedLinkExists("o" + s.ContainerID)
		if err != nil {
			t.Error(err)
		}
		return there
	}
	n.start(t)

	one := sandboxAt(startTestPod(t), "one", "default/shop-1", "uid-1")
	give("10.1.1.7")
	result := n.add(t, one)
	if len(result.Interfaces) != 2 || len(result.IPs) != 2 || result.DNS.Domain != "other" {
		t.Errorf("the runtime is told %+v, want what the other plugin has said", result)
	}
	has := func(what string) {
		t.Helper()
		ep, _ := n.pods.registry.get("default/shop-1")
		if !ep.Chained || ep.Address.String() != "10.1.1.7" || ep.Address6.IsValid() || ep.HostLink != "oone" ||
			ep.IfIndex == 0 || ep.MTU != 1500 || ep.Labels["app"] != "shop" {
			t.Errorf("%s the endpoint is %+v", what, ep)
		}
		if err := n.check(t, one); err != nil {
			t.Errorf("CHECK %s: %v", what, err)
		}
	}
	has("at first")
	shell(t, "", "ip link set oone address 02:11:22:33:44:55") // as systemd-udevd does for every new interface
	n.restart(t)
	has("after a restart, with another MAC of its link")
	shell(t, one.NetNS, "ip address del 10.1.1.7/24 dev eth0")
	wantCNIError(t, "without its address", n.check(t, one), types.ErrInternal, "has lost the address 10.1.1.7")

	// The agent missed the pod's deletion, and the address has been reassigned.
	n.source.set("default/shop-2", "uid-2", identity.Labels{"app": "shop"})
	two := sandboxAt(startTestPod(t), "two", "default/shop-2", "uid-2")
	n.add(t, two)
	if got := n.sandboxes(); got != "default/shop-2=two" {
		t.Errorf("after its address went to another pod, the agent has %s", got)
	}
	if !linkOf(one) {
		t.Error("the other plugin's link was removed")
	}

	n.stop()
	n.del(t, two)
	if linkOf(two) {
		t.Error("after DEL without an agent the other plugin's link is there")
	}
	n.start(t)
	if got := n.sandboxes(); got != "" {
		t.Errorf("the next agent has %s", got)
	}
	n.del(t, one)

	give("10.9.9.9")
	_, err := n.tryAdd(t, two)
	wantCNIError(t, "an address of nobody's range",
		err, types.ErrInvalidEnvironmentVariables, "outside this node's pod CIDRs")
	n.del(t, two)
	n.before = ""
	_, err = n.tryAdd(t, two)
	wantCNIError(t, "after no other plugin", err, types.ErrInvalidNetworkConfig, "prevResult is missing")
	n.conf = ""
	_, err = n.tryAdd(t, two)
	wantCNIError(t, "a plugin that is not chained",
		err, types.ErrInvalidNetworkConfig, "this cluster is in chained mode")
}

// TestFoundPods connects pods that predate the agent, which no runtime will add.
func TestFoundPods(t *testing.T) { onNode(t, testFoundPods) }

func testFoundPods(t *testing.T) {
	n := newCNINode(t)
	t.Setenv(pluginLinks, "") // use real interfaces
	n.links = chainedLinks{}
	n.cfg.Node.Chained = true
	n.conf = `,"chained":true`
	pause := discoveryDelay
	discoveryDelay = 20 * time.Millisecond
	t.Cleanup(func() { discoveryDelay = pause })
	// connected returns a pod that another plugin has connected.
	connected := func(link, address string) (netns string) {
		netns = startTestPod(t)
		shell(t, "", fmt.Sprintf("ip link add %s type veth peer name net1 netns %s; ip link set %[1]s up",
			link, strings.Split(netns, "/")[2]))
		shell(t, netns, "ip link set net1 up; ip address add "+address+"/24 dev net1")
		return netns
	}
	runs := func(name, address string) watch.RunningPod {
		n.source.set("default/"+name, "uid-"+name, identity.Labels{"app": "shop"})
		return watch.RunningPod{
			Namespace: "default", Name: name, UID: "uid-" + name, Addresses: []netip.Addr{netip.MustParseAddr(address)},
		}
	}
	has := func(want string) {
		t.Helper()
		tabletest.Eventually(t, fmt.Sprintf("the agent has %q", want), func() bool { return n.sandboxes() == want })
	}
	n.start(t)

	netns := connected("before", "10.1.1.7")
	ending := runs("ending", "10.1.1.9")
	ending.Ending = true
	old := runs("old", "10.1.1.7")
	lost := runs("lost", "10.1.1.8")
	n.source.run(old, lost, ending)
	has("default/old=found-uid-old")
	if ep, _ := n.pods.registry.get("default/old"); !ep.Chained || ep.HostLink != "before" || ep.Interface != "net1" ||
		ep.Labels["app"] != "shop" || ep.IfIndex == 0 {
		t.Errorf("the pod that ran before is %+v", ep)
	}
	tabletest.Eventually(t, "status says which pod is not connected, and why", func() bool {
		p := n.pods.Problems().Messages()
		return len(p) == 1 && strings.Contains(p[0], "default/lost is not connected") &&
			strings.Contains(p[0], "no veth leads to its address 10.1.1.8")
	})
	n.restart(t)
	has("default/old=found-uid-old")

	// The runtime is authoritative: GC keeps the pod, and DEL removes it.
	if err := n.runtime.GCNetworkList(t.Context(), n.network(t), &libcni.GCArgs{}); err != nil {
		t.Error(err)
	}
	if got := n.sandboxes(); got != "default/old=found-uid-old" {
		t.Errorf("after a sweep the agent has %q", got)
	}
	n.source.run()
	n.del(t, &libcni.RuntimeConf{
		ContainerID: "its-name", NetNS: netns, IfName: "net1",
		Args: sandboxAt(netns, "its-name", "default/old", "uid-old").Args,
	})
	has("")

	// The endpoint follows the pod to a new address, even if the old interface
	// remains.
	n.source.run(old)
	has("default/old=found-uid-old")
	connected("after", "10.1.1.17")
	n.source.run(runs("old", "10.1.1.17"))
	tabletest.Eventually(t, "the pod has its new link", func() bool {
		ep, _ := n.pods.registry.get("default/old")
		return ep.HostLink == "after"
	})
	n.source.run(old)
	tabletest.Eventually(t, "the pod has its old link", func() bool {
		ep, _ := n.pods.registry.get("default/old")
		return ep.HostLink == "before"
	})

	// Without a DEL, the endpoint is removed when its interface disappears.
	n.source.run(old)
	has("default/old=found-uid-old")
	shell(t, "", "ip link del before")
	n.source.run()
	has("")

	// The API server still lists a pod whose address has been reassigned.
	n.source.set("default/new", "uid-new", identity.Labels{"app": "shop"})
	if err := os.WriteFile(filepath.Join(n.runtime.Path[0], "other"), []byte(otherPlugin), 0o755); err != nil {
		t.Fatal(err)
	}
	n.before = `{"type":"other","address":"10.1.1.7"},`
	n.add(t, sandboxAt(startTestPod(t), "new", "default/new", "uid-new"))
	n.source.run(old, lost)
	tabletest.Eventually(t, "the pod without a link was looked for", func() bool { return len(n.pods.Problems()) == 1 })
	if got := n.sandboxes(); got != "default/new=new" {
		t.Errorf("the agent has %q, want the new pod with the address alone", got)
	}
}
