package datapath_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
)

// Native routes stand in for ClusterMesh. Whatever the two nodes' stages, both
// directions of a connection take the mesh that the client's node has chosen.
func TestHandover(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		const standby, active, finished = 0, 1, 2
		opts.numbered, opts.handover = true, true
		m := newMesh(t, opts, 1, 2)
		east, west := m.nodes[0], m.nodes[1]
		client, server := east.startPod(opts.inSubnet(101), 300).publish(), west.startPod(opts.inSubnet(102), 300).publish()
		at := netip.AddrPortFrom(server.addr(), 7000)
		server.ns.do(t, func() { serveEcho(t, at) })
		var stages [2]int
		set := func(ofClient, ofServer int) {
			stages = [2]int{ofClient, ofServer}
			for i, stage := range stages {
				must(t, m.nodes[i].dp.Tunnels().SetHandover(stage >= active, stage == finished))
			}
		}
		counters := func() (s netlink.LinkStatistics) {
			east.ns.do(t, func() {
				link, err := netlink.LinkByIndex(east.device.Index)
				must(t, err)
				s = *link.Attrs().Statistics
			})
			return s
		}
		check := func(conn net.Conn, tunneled bool) {
			t.Helper()
			const size = 1000
			before := counters()
			exchange(t, conn, size)
			after := counters()
			if tx, rx := after.TxBytes-before.TxBytes, after.RxBytes-before.RxBytes; tx >= size != tunneled || rx >= size != tunneled {
				t.Errorf("%s at stages %v: the tunnel sent %d bytes and received %d, want tunneled=%t",
					conn.LocalAddr().Network(), stages, tx, rx, tunneled)
			}
		}
		// While a peer is being connected, its pods may be known before its nodes.
		must(t, east.dp.Tunnels().Delete(t.Context(), east.numberedTunnelTo(west)))
		early, err := client.ns.dial(t, "tcp", at)
		must(t, err)
		defer early.Close()
		must(t, east.dp.Tunnels().Update(t.Context(), east.numberedTunnelTo(west)))

		open := map[net.Conn]bool{early: false}
		for i := range 9 {
			set(i/3, i%3)
			for _, network := range []string{"tcp", "udp"} {
				conn, err := client.ns.dial(t, network, at)
				must(t, err)
				defer conn.Close()
				if check(conn, stages[0] != standby); network == "tcp" {
					open[conn] = stages[0] != standby
				}
			}
		}
		for _, stage := range []int{standby, active, finished} {
			set(stage, active)
			for conn, tunneled := range open {
				check(conn, tunneled || stage == finished)
			}
		}
	})
}
