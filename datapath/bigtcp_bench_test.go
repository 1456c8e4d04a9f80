package datapath_test

import (
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath/bigtcp"
)

// BenchmarkBigTCP alternates between a mode and off for TCP between the same
// two pods, and reports the Gbit/s of each.
func BenchmarkBigTCP(b *testing.B) {
	for _, c := range []struct {
		name                 string
		mode                 bigtcp.Mode
		opts                 options
		sameNode, narrow, on bool
	}{
		{name: "node", mode: bigtcp.Auto, sameNode: true, on: true},
		{name: "nodes", mode: bigtcp.Auto, on: true},
		{name: "nodes-ipv6", mode: bigtcp.Auto, opts: allIPv6, on: true},
		{name: "encrypted", mode: bigtcp.Auto, opts: options{encrypted: true}},
		{name: "narrow", mode: bigtcp.Auto, narrow: true},
		{name: "forced", mode: bigtcp.On, opts: options{encrypted: true}, on: true},
	} {
		b.Run(c.name, func(b *testing.B) {
			build := newMesh
			if c.opts.encrypted {
				build = newEncryptedMeshWith
			}
			m := benchmarkMesh(b, build(b, c.opts, 1, 2), false)
			if c.narrow {
				m.limitSwitch()
			}
			from := m.nodes[0].addPod(300)
			to := m.nodes[1].addPod(300)
			if c.sameNode {
				to = m.nodes[0].addPod(301)
			}
			if state := m.setBigTCP(c.mode); c.on && state.Size == 0 {
				b.Fatalf("BIG TCP is off: %s", state.Reason)
			}
			path := benchPath{from.ns, to.ns, to.addr()}
			took := map[bigtcp.Mode]time.Duration{}
			// Without encryption, turnMiB take 25 ms, much of it in TCP's slow start.
			// Where both sides should be equal, short turns keep the noise low.
			mib := 4 * turnMiB
			switch {
			case !c.on:
				mib = turnMiB / 8
			case c.opts.encrypted:
				mib = turnMiB
			}
			path.turn(b) // warm-up
			for b.Loop() {
				for _, mode := range []bigtcp.Mode{c.mode, bigtcp.Off, bigtcp.Off, c.mode} {
					m.setBigTCP(mode)
					took[mode] += path.send(b, mib)
				}
			}
			bits := float64(2 * b.N * mib << 20 * 8)
			b.ReportMetric(bits/float64(took[c.mode]), "big-tcp")
			b.ReportMetric(bits/float64(took[bigtcp.Off]), "off")
		})
	}
}

// limitSwitch makes the underlay segment packets above 64 KiB in software.
func (m *mesh) limitSwitch() {
	m.underlay.do(m.t, func() {
		for _, n := range m.nodes {
			port, err := netlink.LinkByName(n.port)
			must(m.t, err)
			must(m.t, netlink.LinkSetGSOMaxSize(port, 64<<10))
		}
	})
}
