package datapath_test

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/identity"
)

// A policy dry run must see open connections, however old they are.
func TestOpenConnectionsAreSeen(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	server := m.nodes[0].addPod(300)
	near := m.nodes[0].addPod(301)
	far := m.nodes[1].addPod(300)
	connect := func(from, to *pod, port uint16) net.Conn {
		at := netip.AddrPortFrom(to.addr(), port)
		var listener net.Listener
		to.ns.do(t, func() {
			var err error
			listener, err = net.Listen("tcp", fmt.Sprint(":", port)) // dual-stack, like most listeners
			must(t, err)
		})
		t.Cleanup(func() { listener.Close() })
		conn, err := from.ns.dial(t, "tcp4", at)
		must(t, err)
		accepted, err := listener.Accept()
		must(t, err)
		t.Cleanup(func() { conn.Close(); accepted.Close() })
		return accepted
	}
	connect(near, server, 5432)
	connect(far, server, 61000) // above its client's port
	connect(server, far, 443)
	connect(server, server, 9000)
	connect(near, server, 80).Close()

	line := func(direction any, peer *pod, port uint16) string {
		return fmt.Sprintln(direction, peer.addr(), peer.row.Identity, port)
	}
	want := []string{line("egress", far, 443), line("ingress", near, 5432), line("ingress", far, 61000)}
	slices.Sort(want)
	pods := []identity.Endpoint{server.row, near.row, {Name: "gone", NetNS: "/run/netns/no-such-pod"}}
	pods[0].NetNS, pods[1].NetNS = server.ns.path(), near.ns.path()
	for _, history := range []struct {
		name string
		edit func(last *uint64) bool
	}{
		{"begun when the node started", func(last *uint64) bool { *last = 0; return true }},
		{"pushed out of the map", func(*uint64) bool { return false }},
	} {
		must(t, server.node.dp.EditSightings(history.edit))
		asked := time.Now()
		all, err := server.node.dp.RecentFlows(pods)
		must(t, err)
		var got []string
		for _, s := range all {
			if !s.Last.Before(asked) {
				got = append(got, fmt.Sprintln(s.Direction, s.Peer, s.PeerIdentity, s.Port))
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s, these are seen:\n%s\nwant:\n%s", history.name, got, want)
		}
	}
}
