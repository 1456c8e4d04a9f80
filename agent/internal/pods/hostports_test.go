package pods

import (
	"net/netip"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/wait"
	"causeway/k8s/watch"
)

func podWithHostPort(uid string, addresses ...string) watch.RunningPod {
	pod := watch.RunningPod{
		Namespace: "shop", Name: "web", UID: uid, HostPorts: []watch.HostPort{{Port: 80, Target: 8080, Protocol: l4.TCP}},
	}
	for _, a := range addresses {
		pod.Addresses = append(pod.Addresses, netip.MustParseAddr(a))
	}
	return pod
}

func TestHostPortsUseThePodsFamilies(t *testing.T) {
	for want, pod := range map[netip.Addr]watch.RunningPod{
		netip.IPv4Unspecified(): podWithHostPort("", "10.1.1.7"),
		netip.IPv6Unspecified(): podWithHostPort("", "fd00::7"),
		{}:                      podWithHostPort("", "10.1.1.7", "fd00::7"),
	} {
		service, _ := new(hostPorts).rows(pod)
		if got := service.Ports[0].NodeAddress; got != want {
			t.Errorf("a pod with %v has its host port at %v, want %v", pod.Addresses, got, want)
		}
	}

	if service, _ := new(hostPorts).rows(podWithHostPort("")); service.Ports[0].NodeAddress.IsValid() {
		t.Errorf("a starting pod has its host port only at %v", service.Ports[0].NodeAddress)
	}
}

func TestHostPortsOutliveAMirrorPod(t *testing.T) {
	tables := tabletest.New(t)
	h := newHostPorts(tables, nil, identity.Node{Cluster: "east", ClusterID: 1, Name: "node1"})
	pod := podWithHostPort("0b7d3c1e52aa4f0e9c117e2d8a9b6f40", "10.1.1.7")
	ep := identity.Endpoint{Namespace: pod.Namespace, Name: pod.Name, UID: pod.UID, Address: pod.Addresses[0]}
	tabletest.Put(t, tables, tables.Endpoints, ep)
	if err := h.reconcile([]watch.RunningPod{pod}); err != nil {
		t.Fatal(err)
	}

	if kept, _ := h.unmirrored([]watch.RunningPod{pod}); len(kept) != 0 {
		t.Errorf("with its mirror pod, it is served twice: %v", kept)
	}
	kept, changed := h.unmirrored(nil)
	if len(kept) != 1 {
		t.Fatalf("without its mirror pod, the host ports of %v remain", kept)
	}

	ep.UID = "another"
	tabletest.Put(t, tables, tables.Endpoints, ep)
	if kept, _ := h.unmirrored(nil); len(kept) != 0 || !wait.IsClosed(changed) {
		t.Errorf("after the pod was replaced, %v remain; notified: %t", kept, wait.IsClosed(changed))
	}
}
