package datapath_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// usage counts all maps, and returns a resource's first.
func (n *node) usage(t *testing.T, name string, pods ...identity.Endpoint) datapath.Usage {
	t.Helper()
	meter := n.dp.NewMeter(func() []identity.Endpoint { return pods })
	n.ns.do(t, func() { must(t, meter.Count(time.Now())) })
	all := meter.Read()
	return all[slices.IndexFunc(all, func(u datapath.Usage) bool { return u.Name == name })]
}

func TestExpiredSessionsAreNotInUse(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openSticky(local, remote)
	client.answers(t, 3)
	if u := n.usage(t, "affinity-sessions"); u.Used != 1 || u.Capacity == 0 {
		t.Errorf("with one client: %+v", u)
	}
	n.setSessionAffinity(time.Second)
	n.age(2 * time.Second)
	if u := n.usage(t, "affinity-sessions"); u.Used != 0 || n.entries(t, "sessions") != 0 {
		t.Errorf("after its timeout: %+v", u)
	}
}

func TestMapsGrowWithCPUs(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n := newMesh(t, options{outside: true}, 1).nodes[0]
	client := n.addPod(300)
	other := n.addPod(301)
	server := n.addPod(302)
	at := netip.AddrPortFrom(server.addr(), 7001)
	server.ns.receive(t, at)
	server.restrict(t, client, 2)
	client.ns.connects(t, at)
	n.config.AssumeCPUs(192)
	n.restart()
	n.restart()
	other.ns.connects(t, at)
	for _, name := range []string{"flow-summaries", "policy-history", "policy-denials"} {
		if u := n.usage(t, name); u.Used != 1 || u.Capacity < 4096+192*128 {
			t.Errorf("%+v, want one entry, and room beyond the CPUs' free lists", u)
		}
	}
}

func TestBusyUDPFlowsAreSampled(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300)
	p := packet{
		srcMAC: client.row.MAC, dstMAC: client.row.HostMAC,
		src: client.addr(), dst: outsider(client.addr()), srcPort: 40000, dstPort: 53,
	}
	sent := uint64(0)
	for _, step := range []struct{ packets, tolerance uint64 }{{60_000, 0}, {200_000, 25_000}} {
		n.ns.do(t, func() {
			opts := ebpf.RunOptions{Data: p.bytes(), Context: skBuff{Ifindex: uint32(client.row.IfIndex)}}
			for range step.packets { // With Repeat, a signal would restart the run.
				_, err := n.dp.PodProgram().Run(&opts)
				must(t, err)
			}
		})
		sent += step.packets
		flows, err := n.dp.Flows()
		if len(flows) != 1 || max(flows[0].Count, sent)-min(flows[0].Count, sent) > step.tolerance {
			t.Errorf("after %d packets: %+v, %v", sent, flows, err)
		}
	}
}
