package pods

import (
	"os"
	"path/filepath"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/observe/api"
)

func TestPodWhoseLinkGoesAfterTheStart(t *testing.T) {
	n := startDualStackNode(t)
	pods := []struct {
		name string
		// Whether the namespace exists at startup, and the interface a little
		// later.
		namespace, link bool
		ep              identity.Endpoint
	}{
		{name: "whole", namespace: true, link: true}, {name: "unseen", link: true},
		{name: "unplugged", namespace: true}, {name: "gone"},
	}
	for i, pod := range pods {
		path := filepath.Join(t.TempDir(), "netns")
		err := os.WriteFile(path, nil, 0o600)
		if err == nil {
			pods[i].ep, err = n.pods.add(t.Context(), api.EndpointRequest{
				Name: pod.name, NetNS: path, Labels: map[string]string{"app": "shop"},
			})
		}
		if err == nil && !pod.namespace {
			err = os.Remove(path)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	cfg := n.pods.cfg
	cfg.Tables = tabletest.New(t)
	next := newWithLinks(cfg, n.links)
	if err := next.Restore(); err != nil {
		t.Fatal(err)
	}
	for _, pod := range pods {
		if !pod.link {
			delete(n.links.made, pod.ep.HostLink)
		}
	}
	next.registry.disconnectGone(t.Context())
	for _, pod := range pods {
		_, _, has := cfg.Tables.Endpoints.Get(cfg.Tables.DB.ReadTxn(), cfg.Tables.Endpoints.ByKey(pod.ep.ID()))
		if want := pod.namespace || pod.link; has != want {
			t.Errorf("pod %s has an endpoint: %t, want %t", pod.name, has, want)
		}
	}

	// A new pod with the same name is kept, even if its interface is removed.
	again := pods[3].ep
	again.NetNS = pods[0].ep.NetNS
	again, err := next.registry.create(again, next.registry.allocateLink)
	if err != nil {
		t.Fatal(err)
	}
	delete(n.links.made, again.HostLink)
	next.registry.disconnectGone(t.Context())
	if _, has := next.registry.get(again.ID()); !has {
		t.Error("a new pod is forgotten for the one that had its name")
	}
}
