package datapath_test

import (
	"net/netip"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/lb"
	"causeway/policy"
	tunnelhost "causeway/tunnel/host"
)

// intercept restarts a chained node so that it encrypts its pod traffic with another.
func (n *node) intercept(t *testing.T, other *node) identity.Tunnel {
	n.config.EncryptPods = true
	n.restart()
	n.ns.do(t, func() { must(t, tunnelhost.PrepareForProxies(n.device, n.row.HasIPv6())) })
	row := n.encryptedTo(other, 0, 0)
	ip := other.row.Address
	row.EncryptsPods = true
	must(t, n.dp.Tunnels().Update(t.Context(), row))
	must(t, n.dp.Interceptor().Put(datapath.InterceptEntry{Prefix: netip.PrefixFrom(ip, ip.BitLen()), Node: ip}))
	return row
}

func TestInterception(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	eachAttachment(t, func(t *testing.T, attachment options) {
		eachFamily(t, func(t *testing.T, opts options) {
			opts.chained = true
			opts.clsact = attachment.clsact
			testInterception(t, opts)
		})
	})
}

func testInterception(t *testing.T, opts options) {
	m := newEncryptedMeshWith(t, opts, 1, 1)
	a := m.nodes[0]
	b := m.nodes[1]
	for _, n := range m.nodes {
		n.addAnyPod(299) // Its address is a tunnel address in this mesh.
	}
	client := a.addAnyPod(300)
	server := b.addAnyPod(301).serveIdentify()
	m.learnRanges()
	must(t, a.routes.Delete(t.Context(), a.tunnelTo(b)))
	must(t, b.routes.Delete(t.Context(), b.tunnelTo(a)))
	m.routeAsPlugin(a, b)
	at := server.echoAt(t, 7001)
	open, err := client.ns.dial(t, "tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	row := a.intercept(t, b)
	b.intercept(t, a)
	tunneled := func(what string, use func()) {
		requests := a.tunnelPackets(t)
		replies := b.tunnelPackets(t)
		use()
		if a.tunnelPackets(t) == requests || b.tunnelPackets(t) == replies {
			t.Errorf("%s did not take the tunnel both ways", what)
		}
	}
	tunneled("a connection whose MSS is too large", func() { exchange(t, open, 1<<20) })
	tunneled("the node's connection", func() { a.ns.reach(t, at) })
	b.openService(30000, func(f *lb.Frontend) {
		f.Address = b.row.Address
		f.Outside = true
	}, server.addr())
	tunneled("a connection to a node port", func() {
		conn, err := client.ns.dial(t, "tcp", netip.AddrPortFrom(b.row.Address, 30000))
		must(t, err)
		if err == nil {
			conn.Close()
		}
	})

	var everything datapath.PolicyScope
	everything.Enforced[policy.Egress], everything.Enforced[policy.Ingress] = true, true
	a.isolate(identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}, everything, policy.World, server)
	row.Mode = identity.TunnelClosed // so that the firewall cannot drop WireGuard's packets instead
	must(t, a.dp.Tunnels().Update(t.Context(), row))
	before := a.drops(datapath.DropUnencrypted)
	a.dropsSYN(t, "the host firewall", a.ns, at, datapath.DropPolicy)
	if a.drops(datapath.DropUnencrypted) != before {
		t.Error("a packet was intercepted ahead of the host firewall")
	}
	a.dropsSYN(t, "without a key", client.ns, at, datapath.DropUnencrypted)
}
