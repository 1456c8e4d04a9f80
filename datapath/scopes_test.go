package datapath_test

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

func (n *node) limit(t *testing.T, peer *node, exports ...datapath.Export) {
	t.Helper()
	must(t, n.dp.Scopes().Limit(peer.row.ClusterID, 1, exportSet(exports...), true))
}

func exportSet(exports ...datapath.Export) datapath.Exports {
	set := datapath.Exports{}
	for _, e := range exports {
		set[e] = struct{}{}
	}
	return set
}

func exportPort(port uint16) []datapath.Export {
	return []datapath.Export{datapath.ExportPort(l4.TCP, port), datapath.ExportPort(l4.UDP, port)}
}

func TestScopeHidesPods(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, opts := range map[string]options{"IPv4": {}, "IPv6": allIPv6, "chained": {chained: true}} {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2, 3)
			home := m.nodes[0]
			partner := m.nodes[1]
			public := home.addAnyPod(300)
			hidden := home.addAnyPod(301)
			client := partner.addAnyPod(300)
			trusted := m.nodes[2].addAnyPod(300)
			m.learnRanges()
			publicAt := public.echoAt(t, 7001)
			hiddenAt := hidden.echoAt(t, 7001)
			clientAt := client.echoAt(t, 7001)
			open, err := client.ns.dial(t, "tcp", hiddenAt)
			if err != nil {
				t.Fatal(err)
			}
			defer open.Close()
			exchange(t, open, 100)

			home.limit(t, partner, datapath.ExportPods(public.row.Identity))
			_, err = open.Write([]byte("more"))
			must(t, err)
			must(t, open.SetReadDeadline(time.Now().Add(300*time.Millisecond)))
			if n, _ := open.Read(make([]byte, 4)); n > 0 {
				t.Error("a connection to a hidden pod has outlived the scope")
			}
			client.ns.reach(t, publicAt)
			public.ns.reach(t, clientAt)
			trusted.ns.reach(t, hiddenAt)
			home.dropsSYN(t, "a hidden pod", client.ns, hiddenAt, datapath.DropScopeDestination)
			home.dropsSYN(t, "a hidden pod, from a node", partner.ns, hiddenAt, datapath.DropScopeDestination)
			home.dropsSYN(t, "a hidden client", hidden.ns, clientAt, datapath.DropScopeSource)

			must(t, home.dp.Scopes().Lift(partner.row.ClusterID))
			client.ns.reach(t, hiddenAt)
		})
	}
}

func TestScopeAtNodeAddresses(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		opts.outside = true
		m := newMesh(t, opts, 1, 2)
		home := m.nodes[0]
		partner := m.nodes[1]
		backend := home.addPod(300)
		client := partner.addPod(300)
		m.learnRanges()
		backend.echoAt(t, 7080)
		at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(home.row.Address, port) }
		home.openService(30000, func(f *lb.Frontend) {
			f.Address = home.row.Address
			f.Outside = true
		}, backend.addr())
		home.ns.do(t, func() { serveEcho(t, at(7002)) })
		clientAt := client.echoAt(t, 7001)

		home.limit(t, partner)
		home.dropsSYN(t, "a node port", client.ns, at(30000), datapath.DropScopeDestination)
		must(t, home.dp.Scopes().SetOpenPorts(exportSet(exportPort(7002)...), true))
		home.dropsSYN(t, "a host-network backend", client.ns, at(7002), datapath.DropScopeDestination)
		home.dropsSYN(t, "a hidden pod", client.ns, netip.AddrPortFrom(backend.addr(), 7080),
			datapath.DropScopeDestination)
		home.ns.reach(t, clientAt) // Replies to the host pass.

		home.limit(t, partner, append(exportPort(30000), exportPort(7002)...)...)
		client.ns.reach(t, at(30000))
		client.ns.reach(t, at(7002))
	})
}

func TestScopeSteersHiddenClients(t *testing.T) {
	m := newMesh(t, options{}, 1, 2, 3)
	home := m.nodes[0]
	partner := m.nodes[1]
	exported := home.addPod(300)
	hidden := home.addPod(301)
	local := home.addPod(302).serve()
	scoped := partner.addPod(300).serve()
	trusted := m.nodes[2].addPod(300).serve()
	home.limit(t, partner, datapath.ExportPods(exported.row.Identity))
	check := func(path string) {
		home.openShop(lb.AffinityNone, local, scoped)
		hidden.stays(t, path, local)
		if by := exported.answers(t, 100); len(by) != 2 {
			t.Errorf("%s: an exported client is served by %v", path, by)
		}
		home.setSplit(ordered(2, 1), 60)
		hidden.stays(t, path+", with the peer first", local)

		home.openShop(lb.AffinityNone, trusted)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			must(t, home.dp.Targets().Delete(t.Context(), home.shopTarget(local, protocol)))
		}
		hidden.stays(t, path+", without a local backend", trusted)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			must(t, home.dp.Targets().Delete(t.Context(), home.shopTarget(trusted, protocol)))
		}
		home.dropsSYN(t, path+", with only the peer's", hidden.ns, home.shop(), datapath.DropScopeSource)
	}
	check("packets")
	hidden.row.NetNS = hidden.ns.path()
	home.ns.do(t, func() { must(t, home.dp.Scopes().SetHidden([]identity.Endpoint{hidden.row}, true)) })
	home.join()
	check("sockets")
}

func TestStrictOrderKeepsHiddenClientsOffTheStandby(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2, 3)
	home := m.nodes[0]
	partner := m.nodes[1]
	exported := home.addPod(300)
	hidden := home.addPod(301)
	local := home.addPod(302).serveIdentify().addr()
	scoped := partner.addPod(300).serveIdentify().addr()
	trusted := m.nodes[2].addPod(300).serveIdentify().addr()
	home.limit(t, partner, datapath.ExportPods(exported.row.Identity))
	hidden.row.NetNS = hidden.ns.path()
	home.ns.do(t, func() { must(t, home.dp.Scopes().SetHidden([]identity.Endpoint{hidden.row}, true)) })
	strict := func(ids ...uint8) func(*lb.Frontend) {
		return func(f *lb.Frontend) {
			f.Split = ordered(ids...)
			f.Split.Strict = true
		}
	}

	home.eachPath(t, func(t *testing.T, port uint16) {
		at := home.openService(port, strict(2, 1, 3), scoped, local, trusted)
		exported.wantOnly(t, at, 3, scoped)
		home.dropsSYN(t, "a hidden client", hidden.ns, at, datapath.DropScopeSource)

		fd := hidden.ns.startConnect(t, at, nil)
		testenv.Eventually(t, "the SYN is repeated twice", func() bool {
			info := socketInfo(t, fd)
			if info.State != unix.BPF_TCP_SYN_SENT {
				t.Fatal("the SYN has moved to a standby")
			}
			return info.Retransmits >= 2
		})

		hidden.wantOnly(t, home.openService(port+1, strict(2, 3, 1), local, trusted), 10, trusted)
		// No listed cluster has a backend, so there is no standby.
		hidden.wantOnly(t, home.openService(port+2, strict(3), scoped, local), 10, local)
	})
}

// A restarted agent knows few identities until it has read etcd.
func TestScopeKeepsExportsUntilTheyAreComplete(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	home := m.nodes[0]
	partner := m.nodes[1]
	server := home.addPod(300)
	client := partner.addPod(300)
	at := server.echoAt(t, 7001)
	id := partner.row.ClusterID
	scopes := home.dp.Scopes()
	home.limit(t, partner, datapath.ExportPods(server.row.Identity))
	must(t, scopes.Limit(id, 1, nil, false))
	client.ns.reach(t, at)

	must(t, scopes.Limit(id, 2, nil, false))
	home.dropsSYN(t, "an export of the previous scope", client.ns, at, datapath.DropScopeDestination)

	pending, err := scopes.Prune(func(identity.ClusterID) bool { return true })
	if err != nil || !pending {
		t.Errorf("Prune = %t, %v, want the scope to stay while its cluster has a node", pending, err)
	}
	home.dropsSYN(t, "a former peer", client.ns, at, datapath.DropScopeDestination)
}
