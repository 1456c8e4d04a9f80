package datapath_test

import (
	"errors"
	"io"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// sessionTimeout is the shop's session affinity in these tests.
const sessionTimeout = 3 * time.Hour

// openSticky opens the shop with session affinity.
func (n *node) openSticky(pods ...*pod) {
	t := n.mesh.t
	t.Helper()
	n.openShop(lb.AffinityNone, pods...)
	n.setSessionAffinity(sessionTimeout)
}

func (n *node) setSessionAffinity(d time.Duration) {
	t := n.mesh.t
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		frontend := shopFrontend(protocol, lb.AffinityNone)
		frontend.Address, frontend.SessionAffinity = n.shop().Addr(), uint32(d.Seconds())
		must(t, n.dp.Frontends().Update(t.Context(), frontend))
	}
}

// age backdates the last connections of the node's clients.
func (n *node) age(by time.Duration) {
	t := n.mesh.t
	t.Helper()
	count, err := datapath.EditSessions(n.config.PinDir,
		func(used *uint64, _ *uint32) bool { *used -= uint64(by); return true })
	must(t, err)
	if count == 0 {
		t.Error("no client is remembered")
	}
}

// stays fails unless the same pod answers all of the client's connections and datagrams.
func (p *pod) stays(t *testing.T, what string, at *pod) {
	t.Helper()
	for protocol, by := range map[string]map[string]int{"TCP": p.answers(t, 100), "UDP": p.datagrams(t, 100)} {
		if want := map[string]int{at.addr().String(): 100}; !maps.Equal(by, want) {
			t.Errorf("%s, %s: answered by %v, want %v", what, protocol, by, want)
		}
	}
}

// choose pins the client to this pod, by removing the other one temporarily.
func (p *pod) choose(t *testing.T, this, other *pod) {
	t.Helper()
	p.node.setQuarantine(true, other)
	p.node.setQuarantine(false, this)
	p.answers(t, 1)
	p.datagrams(t, 1)
	p.node.setQuarantine(false, other)
}

func TestSessionAffinity(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, local, remote := newShopOf(t, opts)
		another := n.addPod(300)
		n.openSticky(local, remote)
		client.choose(t, local, remote)
		another.choose(t, remote, local)
		client.stays(t, "from the first connection on", local)
		another.stays(t, "another client", remote)

		n.restart()
		client.stays(t, "while the agent is restarted", local)
		n.openSticky(local, remote)
		client.stays(t, "after that", local)

		n.age(sessionTimeout - time.Minute)
		client.stays(t, "away for less than the time", local)
		for _, p := range []*pod{client, another} {
			by := map[string]int{}
			udp := map[string]int{}
			for range 40 { // The chance that one of two gets all is 1 in 2³⁹.
				n.age(sessionTimeout)
				maps.Copy(by, p.answers(t, 1))
				maps.Copy(udp, p.datagrams(t, 1))
			}
			if len(by) != 2 || len(udp) != 2 {
				t.Errorf("away for longer each time, %s is answered by %v, over UDP by %v", p.addr(), by, udp)
			}
		}

		client.choose(t, local, remote)
		n.setQuarantine(true, local)
		client.stays(t, "its backend is out of service", remote)
		n.setQuarantine(false, local)
		client.stays(t, "the former one is back", remote)
		n.setQuarantine(true, local, remote)
		client.stays(t, "all are out of service", remote)
		n.setQuarantine(false, local, remote)
		for _, target := range n.shopTargets(remote) {
			must(t, n.dp.Targets().Delete(t.Context(), target))
		}
		client.stays(t, "its backend is gone", local)
		n.openSticky(local, remote)
		client.stays(t, "the former one has come again", local)

		n.setSessionAffinity(0)
		if by, udp := client.answers(t, 40), client.datagrams(t, 40); len(by) != 2 || len(udp) != 2 {
			t.Errorf("without session affinity it is answered by %v, over UDP by %v", by, udp)
		}
	})
}

// A client's concurrent first connections also get the same backend.
func TestFirstConnectionsAtTheSameTime(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openSticky(local, remote)
	for round := range 50 {
		_, err := datapath.EditSessions(n.config.PinDir, func(*uint64, *uint32) bool { return false })
		must(t, err)
		who := make(chan string)
		for range 8 {
			go func() {
				conn, err := client.ns.dial(t, "tcp", n.shop())
				if err != nil {
					who <- err.Error()
					return
				}
				defer conn.Close()
				answer, _ := io.ReadAll(conn)
				who <- string(answer)
			}()
		}
		by := map[string]int{}
		for range 8 {
			by[<-who]++
		}
		if len(by) != 1 {
			t.Fatalf("round %d: answered by %v", round, by)
		}
	}
}

// The timeout elapses in real time.
func TestSessionEndsByItself(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openSticky(local, remote)
	n.setSessionAffinity(time.Second)
	client.choose(t, local, remote)
	for range 20 { // The chance of the same backend each time is one in a million.
		<-time.After(1100 * time.Millisecond) // Polling would restart the timeout.
		if client.answers(t, 1)[remote.addr().String()] == 1 {
			return
		}
	}
	t.Error("it is not forgotten")
}

// The node's processes do not share a session with any of its pods.
func TestTheNodeIsAClientOfItsOwn(t *testing.T) {
	n, client, local, remote := newShop(t)
	n.openSticky(local, remote)
	client.choose(t, local, remote)
	n.setQuarantine(true, local)
	connect := func(want *pod) {
		t.Helper()
		conn, err := n.ns.dial(t, "tcp", n.shop())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if who, err := io.ReadAll(conn); err != nil || string(who) != want.addr().String() {
			t.Errorf("the node is answered by %q, %v; want %s", who, err, want.addr())
		}
	}
	connect(remote)
	n.setQuarantine(false, local)
	for range 40 {
		connect(remote)
	}
	client.stays(t, "the node has another backend", local)
}

// A removed backend's ID may now belong to another service's backend.
func TestNumberOfABackendThatHasGone(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openSticky(local)
	other := shopFrontend(l4.TCP, lb.AffinityNone)
	other.Port = 81
	other.ServicePort.Port = "other"
	target := n.shopTarget(remote, l4.TCP)
	target.Port = other.ServicePort
	must(t, n.dp.Frontends().Update(t.Context(), other))
	must(t, n.dp.Targets().Update(t.Context(), target))
	client.answers(t, 1)
	frontends, err := n.dp.ListFrontends()
	must(t, err)
	for _, f := range frontends {
		if f.Port == 81 {
			_, err = datapath.EditSessions(n.config.PinDir,
				func(_ *uint64, backend *uint32) bool { *backend = f.Backends[0].ID; return true })
			must(t, err)
		}
	}
	client.stays(t, "it had another service's", local)
}

// A node-local port without backends rejects connections, even if the regular
// port has some.
func TestNodeLocalPortIsAServiceOfItsOwn(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, local, remote := newShopOf(t, opts)
		n.openShop(lb.AffinityNone, local, remote)
		frontend := shopFrontend(l4.TCP, lb.AffinityNone)
		frontend.Address = n.shop().Addr()
		frontend.Port = 82
		frontend.ServicePort.NodeLocal = true
		must(t, n.dp.Frontends().Update(t.Context(), frontend))
		at := netip.AddrPortFrom(n.shop().Addr(), 82)
		if _, err := client.ns.dial(t, "tcp", at); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("connecting gives %v, want %v", err, unix.ECONNREFUSED)
		}
		target := n.shopTarget(local, l4.TCP)
		target.Port.NodeLocal = true
		must(t, n.dp.Targets().Update(t.Context(), target))
		for range 40 {
			conn, err := client.ns.dial(t, "tcp", at)
			if err != nil {
				t.Fatal(err)
			}
			who, err := io.ReadAll(conn)
			conn.Close()
			if err != nil || string(who) != local.addr().String() {
				t.Fatalf("answered by %q, %v; want %s", who, err, local.addr())
			}
		}
	})
}

// Sockets ignore external frontends, even with the same address and port.
func TestFrontendsForPacketsAreNotForSockets(t *testing.T) {
	m := newMesh(t, options{}, 1)
	n := m.nodes[0]
	frontends := m.nodes[0].dp.Frontends()
	inside := shopFrontend(l4.TCP, lb.AffinityNone)
	outside := inside
	outside.Outside = true
	outside.ServicePort.NodeLocal = true
	for i, step := range []struct {
		do   func() error
		want string
	}{
		{func() error { return frontends.Update(t.Context(), outside) }, "/outside"},
		{func() error { return frontends.Update(t.Context(), inside) }, " /outside"},
		{func() error { return frontends.Delete(t.Context(), outside) }, ""},
		{func() error { return frontends.Update(t.Context(), outside) }, " /outside"},
		{func() error {
			return frontends.Prune(t.Context(),
				values([]lb.Frontend{inside, outside}), all)
		}, " /outside"},
		{func() error { return frontends.Delete(t.Context(), inside) }, "/outside"},
		{func() error { return frontends.Update(t.Context(), inside) }, " /outside"},
		{func() error { return frontends.Prune(t.Context(), values([]lb.Frontend{inside}), all) }, ""},
	} {
		must(t, step.do())
		list, err := n.dp.ListFrontends()
		must(t, err)
		var got []string
		for _, f := range list {
			got = append(got, strings.TrimPrefix(f.FrontendKey.String(), inside.FrontendKey.String()))
		}
		if strings.Join(got, " ") != step.want || len(got) == 0 {
			t.Errorf("step %d: there are %q, want %q", i, got, step.want)
		}
	}
}
