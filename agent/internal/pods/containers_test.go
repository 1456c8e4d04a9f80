package pods

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/cilium/statedb"
	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/observe/api"
)

// container returns an attachment with only the given arguments.
func container(t *testing.T, id string, args ...[2]string) *libcni.RuntimeConf {
	c := sandbox(t, id, "", "")
	c.Args = args
	return c
}

func TestCNIContainers(t *testing.T) {
	n := newCNINode(t)
	n.source = nil
	n.cfg.DNS = func(namespace string) *api.ContainerDNS {
		return &api.ContainerDNS{Server: netip.MustParseAddr("192.0.2.53"), Search: []string{namespace}}
	}
	n.start(t)
	want := func(when, endpoints string) {
		t.Helper()
		if got := n.sandboxes(); got != endpoints {
			t.Fatalf("%s: the agent has %q, want %q", when, got, endpoints)
		}
	}
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.network(t)); err != nil {
		t.Error(err)
	}
	bare := container(t, "a")
	podman := sandbox(t, "b", "Web_1/Web_1", "")
	n.add(t, bare)
	n.add(t, podman)
	namesake := sandbox(t, "c", "web-1/web-1", "")
	n.add(t, namesake)
	want("without settings", "default/a=a default/web-1=b default/web-1-2e7d2c03=c")
	n.del(t, podman)
	n.del(t, namesake)

	n.conf = `,"namespace":"shop","args":{"cni":{"labels":[{"key":"app","value":"web"},{"key":"v","value":"1"}]}}`
	labeled := container(t, "d", [2]string{"CAUSEWAY_LABELS", "v=2,tier:front," + identity.NamespaceLabel + "=bank"})
	result := n.add(t, labeled)
	ep, _ := n.pods.registry.get("shop/d")
	if !reflect.DeepEqual(ep.Labels, identity.Labels{"app": "web", "v": "2", "tier": "front", identity.NamespaceLabel: "shop"}) {
		t.Errorf("the labels are %v", ep.Labels)
	}
	if !reflect.DeepEqual(result.DNS, types.DNS{Nameservers: []string{"192.0.2.53"}, Search: []string{"shop"}}) {
		t.Errorf("DNS is %+v", result.DNS)
	}
	n.restart(t)
	if again := n.add(t, labeled); !reflect.DeepEqual(again, result) {
		t.Errorf("a second ADD returned %+v, want %+v", again, result)
	}
	if err := n.check(t, labeled); err != nil {
		t.Error(err)
	}
	for _, arg := range [][2]string{
		{"CAUSEWAY_LABEL", "a=b"}, {"CAUSEWAY_LABELS", "a"}, {"CAUSEWAY_LABELS", "a=b c"}, {"CAUSEWAY_NAMESPACE", "A"}, {"IP", "10.1.1.9"},
	} {
		if _, err := n.tryAdd(t, container(t, "bad", arg)); err == nil {
			t.Errorf("%v was accepted", arg)
		}
	}

	// A new runtime has no cache from which it would send DELs itself.
	other := n.network(t)
	valid := &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: "d", IfName: "eth0"}}}
	other.Name = "other"
	if err := newRuntime(t).GCNetworkList(t.Context(), other, valid); err != nil {
		t.Fatal(err)
	}
	want("after another network's GC", "default/a=a shop/d=d")
	if err := newRuntime(t).GCNetworkList(t.Context(), n.network(t), valid); err != nil {
		t.Fatal(err)
	}
	want("after GC", "shop/d=d")

	if err := n.links.Delete(ep.HostLink); err != nil {
		t.Fatal(err)
	}
	if err := n.pods.KeepLinks(nil); err != nil {
		t.Fatal(err)
	}
	tabletest.Until(t, n.tables, n.tables.Endpoints, "a container that vanished without DEL is removed",
		func(statedb.ReadTxn) bool { return n.sandboxes() == "" })
}

func TestCNIContainersCannotForgePods(t *testing.T) {
	n := newCNINode(t)
	n.start(t)
	n.conf = `,"args":{"cni":{"labels":[{"key":"app","value":"forged"}]}}`
	n.add(t, sandbox(t, "real", "default/shop-1", "uid-1"))

	forged := sandbox(t, "forged", "default/shop-1", "uid-1")
	forged.Args = append(forged.Args, [2]string{"CAUSEWAY_LABELS", "app=forged"})
	_, err := n.tryAdd(t, forged)
	wantCNIError(t, "with labels in CNI_ARGS", err, types.ErrInvalidNetworkConfig, "connects only pods")
	n.conf = `,"namespace":"default"`
	_, err = n.tryAdd(t, container(t, "shop-1"))
	wantCNIError(t, "in a network for containers", err, types.ErrInvalidNetworkConfig, "connects only pods")
	if err := newRuntime(t).GCNetworkList(t.Context(), n.network(t), &libcni.GCArgs{}); err != nil {
		t.Error(err)
	}
	if ep, _ := n.pods.registry.get("default/shop-1"); ep.Labels["app"] != "shop" || n.sandboxes() != "default/shop-1=real" {
		t.Errorf("the agent has %s, with the labels %v", n.sandboxes(), ep.Labels)
	}
}
