package datapath_test

import (
	"testing"

	"causeway/datapath"
	"causeway/identity"
)

func TestNodeAddressOnLoopback(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	a := m.nodes[0]
	b := m.nodes[1]
	a.guard("lo")

	a.ns.do(t, func() {
		if mtu, err := datapath.WireMTU(a.config.UnderlayIndex, 65536); err != nil || mtu != underlayMTU {
			t.Errorf("the MTU between nodes is %d, want eth0's: %v", mtu, err)
		}
	})

	a.setTunnel(b, identity.TunnelClosed)
	mustDial(t, a.ns, b.row.Address).Write(vxlan(1, nil))
	if a.drops(datapath.DropUnencrypted) != 1 {
		t.Error("unencrypted VXLAN has left through eth0")
	}
}
