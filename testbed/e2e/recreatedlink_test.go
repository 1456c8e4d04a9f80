package e2e

import (
	"bytes"
	"fmt"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
)

// TestRecreatedLink takes a node's link to the underlay away and makes another one with its
// address, as DHCP clients, bonds and a cloud's hot-plug do. All that went by it goes on.
func TestRecreatedLink(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "curl")
	t.Parallel()
	m := newUnconnected(t, 2, "east")
	state, err := m.bed.State()
	if err != nil {
		t.Fatal(err)
	}
	node := state.Clusters[0].Nodes[0]
	ns := m.bed.Internals().NodeNS("east", "node1")
	client := m.bed.Client("east", "node1")
	defer client.Close()
	endpoints, err := client.Endpoints(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	url := ""
	for _, ep := range endpoints {
		if ep.Name == "shop-1" {
			url = fmt.Sprintf("http://%s:8080/", ep.Address)
		}
	}
	reached := func(from testbed.Target) func() string {
		return func() string {
			var out bytes.Buffer
			if code, err := m.bed.Exec(t.Context(), from, []string{"curl", "-sS", "-m", "1", "-o", "/dev/null", url}, testbed.Stdio{Err: &out}); err != nil || code != 0 {
				return fmt.Sprintf("%v, exit code %d: %s", err, code, out.String())
			}
			return ""
		}
	}
	here := testbed.Target{Cluster: "east", Node: "node1"}
	there := testbed.Target{Cluster: "east", Node: "node2"}
	m.eventually("at first", reached(there))
	var before int
	err = host.WithHandle(ns, func(h *netlink.Handle) error {
		link, err := h.LinkByName(plan.UplinkName)
		if err != nil {
			return err
		}
		before = link.Attrs().Index
		return h.LinkDel(link)
	})
	if err == nil {
		err = m.bed.Internals().Uplink("east", node)
	}
	if err != nil {
		t.Fatal(err)
	}
	m.eventually("from another node", reached(there))
	m.eventually("from the node itself", reached(here))
	m.eventually("status", func() string {
		status, err := client.Status(t.Context())
		if err != nil {
			return err.Error()
		}
		if !status.OK {
			return fmt.Sprint("problems: ", status.Problems)
		}
		return ""
	})
	// The guard is on the new link, too: it is one of the programs that follow it.
	err = host.WithHandle(ns, func(h *netlink.Handle) error {
		link, err := h.LinkByName(plan.UplinkName)
		if err == nil && link.Attrs().Index == before {
			err = fmt.Errorf("the new link has the old one's index %d, so this test shows nothing", before)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
