package wireguard

import (
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
)

// isLocal reports whether the machine has an address, assigned or as a local route.
func (m *machine) isLocal(a netip.Addr) (local bool) {
	m.in(func() {
		routes, err := netlink.RouteGet(a.AsSlice())
		local = err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
	})
	return local
}

// Two clusters have ID 1, and know each other as 130 and 131.
func TestTunnelBetweenAliasIDs(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		for name, f := range map[string]families{"IPv4": {}, "IPv6": {true, true}} {
			t.Run(name, func(t *testing.T) {
				list := machines(t, kind, 2, f)
				a := list[0]
				b := list[1]
				a.cfg.Unlisted = true
				// seen has each machine as the other one knows it.
				var seen [2]machine
				for i, m := range list {
					m.row.Mesh = true
					for slot := range m.cfg.MeshTunnel {
						m.cfg.MeshTunnel[slot] = m.row.TunnelAddress(uint8(slot))
					}
					m.open()
					seen[i] = *m
					seen[i].row.ClusterID = identity.ClusterID(130 + i)
					seen[i].row.IDAlias = identity.IDAlias{Real: 1, KnownAs: identity.ClusterID(131 - i)}
					seen[i].cfg.Tunnel[0] = seen[i].row.TunnelAddress(0)
				}
				must(t, a.wg.Update(t.Context(), seen[1].row))
				must(t, b.wg.Update(t.Context(), seen[0].row))
				awaitPacket(t, &seen[0], &seen[1], 0, 0)
				awaitPacket(t, &seen[1], &seen[0], 0, 0)
				if status, err := b.wg.Status(); err != nil || len(status.Problems)+len(status.Repairs) > 0 {
					t.Errorf("status is %+v, %v", status, err)
				}

				b.awaitSaved(hasPeers)
				b.close()
				b.open()
				if !b.isLocal(seen[1].tunnel(0)) {
					t.Error("a restart has removed the alias ID's address")
				}

				for i, m := range list {
					must(t, m.wg.Delete(t.Context(), seen[1-i].row))
					if m.isLocal(seen[i].tunnel(0)) {
						t.Errorf("%s keeps the alias ID's address without the peer", m.row.Node)
					}
				}
			})
		}
	})
}
