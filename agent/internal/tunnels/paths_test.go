package tunnels

import (
	"net/netip"
	"testing"

	"causeway/identity"
)

// Neither cluster encrypts, and the tunnel has only just appeared.
func TestIndirectTunnelsAreNeverPlain(t *testing.T) {
	rules := tunnelRules{
		self: tunnelNode("east", 1, 0), mode: identity.EncryptOff, slots: []uint8{0},
		mtu: MTUs{Underlay: 1500, Plain: 1450, Encrypted: 1390, Transit: 1342},
	}
	for _, c := range []struct {
		what   string
		path   identity.Path
		change func(*identity.Node)
		mode   identity.TunnelMode
		mtu    int
	}{
		{"public", identity.PathPublic, nil, identity.TunnelWireGuard, 1390},
		{"transit", identity.PathTransit, nil, identity.TunnelWireGuard, 1342},
		{"transit to a narrow network", identity.PathTransit, func(n *identity.Node) { n.MTU = 1342 }, identity.TunnelWireGuard, 1294},
		{"no key yet", identity.PathPublic, func(n *identity.Node) { n.TunnelKeys = nil }, identity.TunnelClosed, 1390},
		{"another IP family", identity.PathTransit, func(n *identity.Node) { n.Address = netip.MustParseAddr("2001:db8::1") }, identity.TunnelClosed, 1342},
	} {
		n := tunnelNode("west", 1, 0)
		n.Address = rules.self.Address
		n.Encryption = identity.EncryptOff
		if c.change != nil {
			c.change(&n)
		}
		row := rules.derive(n.WithPath(c.path), nil, 0, 0, none)
		if row.Mode != c.mode || row.Either || row.MTU != c.mtu || row.Address == rules.self.Address {
			t.Errorf("%s: %+v; want mode %s and MTU %d", c.what, row, c.mode, c.mtu)
		}
	}
}
