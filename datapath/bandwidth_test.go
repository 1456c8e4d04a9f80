package datapath_test

import (
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// limitBandwidth sets up a pod's veth as the CNI bandwidth plugin does, which runs before
// Causeway's plugin.
func (p *pod) limitBandwidth(t *testing.T) {
	n := p.node
	n.ns.do(t, func() {
		must(t, n.dp.Endpoints().Delete(t.Context(), p.row))
		place := netlink.QdiscAttrs{
			LinkIndex: p.row.IfIndex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_INGRESS,
		}
		if n.dp.Attach() == datapath.AttachClsact {
			must(t, netlink.QdiscDel(&netlink.Clsact{QdiscAttrs: place}))
		}

		ifb := &netlink.Ifb{LinkAttrs: attrs("shaper")}
		must(t, netlink.LinkAdd(ifb))
		up(t, ifb.Name)
		for _, index := range []int{p.row.IfIndex, ifb.Index} {
			must(t, netlink.QdiscAdd(&netlink.Tbf{
				LinkIndex: index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT,
				Rate: 100 << 20, Limit: 8 << 20, Buffer: netlink.Xmittime(100<<20, 1<<20),
			}))
		}

		must(t, netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: place}))
		must(t, netlink.FilterAdd(&netlink.U32{
			LinkIndex: p.row.IfIndex, Parent: place.Handle, Priority: 1, Protocol: unix.ETH_P_ALL,
			RedirIndex: ifb.Index,
		}))
		must(t, n.dp.Endpoints().Update(t.Context(), p.row))
	})
}

// shapedBytes returns what has passed the limit on an interface.
func (n *node) shapedBytes(t *testing.T, name string) (bytes uint64) {
	n.ns.do(t, func() {
		link, err := netlink.LinkByName(name)
		must(t, err)
		qdiscs, err := netlink.QdiscList(link)
		must(t, err)
		for _, q := range qdiscs {
			if q.Type() == "tbf" {
				bytes = q.Attrs().Statistics.Basic.Bytes
			}
		}
	})
	return bytes
}

// Both attach modes run in every tier, because only clsact competes with the plugin's qdisc.
func TestBandwidthLimitsAndPolicyBothApply(t *testing.T) {
	t.Parallel()
	for name, clsact := range map[string]bool{"default": false, "clsact": true} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, options{chained: true, clsact: clsact}, 1, 2)
			east := m.nodes[0]
			west := m.nodes[1]
			limited := east.addChainedPod(300)
			neighbor := east.addChainedPod(301)
			remote := west.addChainedPod(300)
			limited.limitBandwidth(t)
			server := limited.echo()

			// reach sends and receives 1 MiB.
			expectShaped := func(what string, mebibytes uint64, transfer func()) {
				t.Helper()
				before := map[string]uint64{}
				for _, link := range []string{limited.link.Name, "shaper"} {
					before[link] = east.shapedBytes(t, link)
				}
				transfer()
				for link, old := range before {
					if got := east.shapedBytes(t, link) - old; got>>20 != mebibytes {
						t.Errorf("%s: %d bytes have passed the limit on %s, want %d MiB", what, got, link, mebibytes)
					}
				}
			}
			expectShaped("within the cluster", 1, func() { neighbor.ns.reach(t, server) })

			limited.row.NetNS = limited.ns.path()
			east.isolate(limited.row, everywhere, policy.Pod, remote)
			east.dropsSYN(t, "a neighbor that the policy denies", neighbor.ns, server, datapath.DropPolicy)
			expectShaped("between clusters", 1, func() { remote.ns.reach(t, server) })

			east.restart()
			expectShaped("after a restart", 1, func() { remote.ns.reach(t, server) })
			expectShaped("another pod", 0, func() { remote.ns.reach(t, neighbor.echo()) })

			east.ns.do(t, func() {
				must(t, east.dp.Endpoints().Delete(t.Context(), limited.row))
				device, err := netlink.LinkByIndex(east.device.Index)
				must(t, err)
				filters, err := netlink.FilterList(device, netlink.HANDLE_MIN_EGRESS)
				must(t, err)
				for _, f := range filters {
					if f.Type() == "u32" {
						t.Errorf("a disconnected pod has left a filter on the tunnel: %v", f.Attrs())
					}
				}
			})
			expectShaped("without Causeway", 1, func() { neighbor.ns.reach(t, server) })
		})
	}
}

// Compact TCP would bypass an egress limit, so a node sends it only while no pod has one.
func TestCompactTCPFollowsTheBandwidthLimits(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := newEncryptedMeshWith(t, options{chained: true}, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	for _, n := range m.nodes {
		n.addChainedPod(299) // Its address is a tunnel address in this mesh.
		n.addChainedPod(299)
	}
	conn := east.addChainedPod(300).ns.mustDial(t, "tcp", west.addChainedPod(300).echoAt(t, 7001))

	wantCompact := func(when string, want bool) {
		t.Helper()
		const size = 1 << 20
		must(t, east.dp.OfferCompactTCP())
		must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout)))
		exchange(t, conn, 1)

		before := east.vxlanBytes()
		exchange(t, conn, size)
		if inVXLAN := east.vxlanBytes() - before; (inVXLAN < size) != want {
			t.Errorf("%s: the node sent %d bytes in VXLAN, for %d bytes of TCP", when, inVXLAN, size)
		}
	}
	addLimitedPod := func() *pod {
		t.Helper()
		p := east.addChainedPod(301)
		p.limitBandwidth(t)
		wantCompact("with a limit", false)
		return p
	}
	disconnect := func(p *pod) {
		east.ns.do(t, func() { must(t, east.dp.Endpoints().Delete(t.Context(), p.row)) })
	}
	deleteLink := func(name string) {
		east.ns.do(t, func() { must(t, netlink.LinkDel(&netlink.Device{Name: name})) })
	}
	wantCompact("at first", true)

	limited := addLimitedPod()
	disconnect(east.addChainedPod(302))
	wantCompact("after another pod was deleted", false)
	east.restart()
	wantCompact("after a restart", false)
	disconnect(limited)
	wantCompact("after the pod was deleted", true)
	deleteLink("shaper")

	limited = addLimitedPod()
	must(t, east.dp.Close())
	deleteLink("shaper")
	deleteLink(limited.link.Name)
	east.load()
	wantCompact("after the pod was deleted while the agent was down", true)

	limited = addLimitedPod()
	must(t, east.dp.Endpoints().Forget(limited.row))
	east.restart()
	wantCompact("after the agent died while it deleted the pod", true)
	deleteLink("shaper")

	limited = addLimitedPod()
	deleteLink("shaper")
	east.ns.do(t, func() {
		root := netlink.QdiscAttrs{LinkIndex: limited.row.IfIndex, Parent: netlink.HANDLE_ROOT}
		must(t, netlink.QdiscDel(&netlink.Tbf{QdiscAttrs: root}))
		must(t, east.dp.Endpoints().Update(t.Context(), limited.row))
	})
	wantCompact("after the limits were removed", true)
	if east.dp.Endpoints().IsShaped(limited.row) {
		t.Error("the pod's packets still take the detour for an ingress limit")
	}
}

func TestUnknownIngressQdiscIsRejected(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{chained: true, clsact: true}, 1).nodes[0]
	p := n.addChainedPod(300)

	n.ns.do(t, func() {
		place := netlink.QdiscAttrs{
			LinkIndex: p.row.IfIndex, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_INGRESS,
		}
		must(t, netlink.QdiscDel(&netlink.Clsact{QdiscAttrs: place}))
		must(t, netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: place}))
		must(t, netlink.FilterAdd(&netlink.U32{
			LinkIndex: p.row.IfIndex, Parent: place.Handle, Priority: 1, Protocol: unix.ETH_P_ALL}))

		err := n.dp.Endpoints().Update(t.Context(), p.row)
		if err == nil || !strings.Contains(err.Error(), "move its filters to a clsact qdisc") {
			t.Errorf("connecting a pod whose ingress policy could not work: %v", err)
		}
	})

	n.restart()
	if problems := strings.Join(n.dp.Problems().Messages(), "\n"); !strings.Contains(problems, "has an ingress qdisc") {
		t.Errorf("after a restart, the problems are %q", problems)
	}
}
