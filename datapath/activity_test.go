package datapath_test

import (
	"net/netip"
	"testing"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
)

func (n *node) activityWith(other *node) (found datapath.NodeActivity) {
	must(n.mesh.t, n.dp.Activity().Read(func(address netip.Addr, a datapath.NodeActivity) {
		if address == other.row.Address {
			found = a
		}
	}))
	return found
}

func TestNodeActivity(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		local := m.nodes[0]
		remote := m.nodes[1]
		client := local.addPod(300)
		server := remote.addPod(301)
		at := server.echo()

		e := local.openEcho()
		must(t, e.Send(remote.row.Address, 1))
		expectAnswer(t, e, remote, 1)
		if a := local.activityWith(remote); a != (datapath.NodeActivity{}) {
			t.Fatalf("a probe counts as traffic: %+v", a)
		}

		conn, err := client.ns.dial(t, "tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// The handshake's last ACK needs no reply.
		a := local.activityWith(remote)
		if a.SentTCP == 0 || a.Replied < a.SentTCP || a.SentOther != 0 {
			t.Fatalf("after a handshake: %+v", a)
		}

		must(t, remote.dp.Tunnels().Delete(t.Context(), remote.tunnelTo(local)))
		for _, from := range []namespace{client.ns, local.ns} {
			datagrams, err := from.dial(t, "udp", at)
			if err != nil {
				t.Fatal(err)
			}
			defer datagrams.Close()
			before := local.activityWith(remote)
			testenv.Eventually(t, "unanswered traffic is recorded", func() bool {
				_, _ = conn.Write([]byte("x"))
				_, _ = datagrams.Write([]byte("x"))
				now := local.activityWith(remote)
				return now.SentTCP > a.Replied && now.SentOther > max(a.Replied, before.SentOther)
			})
		}
		if now := local.activityWith(remote); now.Replied != a.Replied {
			t.Errorf("a reply is recorded although the node drops everything: %+v, was %+v", now, a)
		}
	})
}
