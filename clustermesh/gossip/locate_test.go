package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
)

// privateAddress is the same for n1 of every cluster, and so on.
func privateAddress(n *node) netip.Addr {
	return netip.AddrFrom4([4]byte{172, 16, 0, n.row.Name[1] - '0'})
}

// route returns the address on the test network that a node reaches at an IP:
// a private one leads to its own cluster.
func (n *node) route(to netip.Addr) netip.Addr {
	for _, other := range n.mesh.nodes {
		if other.row.Cluster == n.row.Cluster && privateAddress(other) == to {
			return other.row.Address
		}
	}
	return to
}

// privatePort is the socket of a node that advertises its private address.
type privatePort struct {
	memberlist.Transport
	node *node
	at   netip.AddrPort
}

func (p privatePort) route(address string) string {
	to := netip.MustParseAddrPort(address)
	return netip.AddrPortFrom(p.node.route(to.Addr()), to.Port()).String()
}

func (p privatePort) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.at.Addr().AsSlice(), int(p.at.Port()), nil
}

func (p privatePort) WriteTo(b []byte, address string) (time.Time, error) {
	return p.Transport.WriteTo(b, p.route(address))
}

func (p privatePort) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return p.Transport.DialTimeout(p.route(address), timeout)
}

// equalAddresses starts three clusters with the same node IPs, which reach each
// other only at stand-ins. linkDown is the result of Config.LinkDown.
func equalAddresses(t *testing.T, linkDown *atomic.Bool) *mesh {
	m := newMesh(t)
	for _, c := range []string{"east", "west", "north"} {
		for _, name := range []string{"n1", "n2", "n3"} {
			n := m.add(c + "/" + name)
			n.Address, n.LinkDown = privateAddress(n), func(string) bool { return linkDown.Load() }
			n.transport = func(at netip.AddrPort, answer respondFunc) memberlist.Transport {
				return privatePort{m.net.open(netip.AddrPortFrom(n.row.Address, at.Port()), answer), n, at}
			}
			n.Echo = func(to netip.Addr, nonce uint64) error {
				if at := n.route(to); m.net.passes(n.row.Address, at) && m.net.passes(at, n.row.Address) {
					time.AfterFunc(2*delay, func() { n.Answered(to, nonce, time.Now()) })
				}
				return nil
			}
		}
	}
	m.rowsOf = func(of *node) (rows []identity.Node) {
		for _, n := range m.nodes {
			row := n.row
			if row.Cluster == of.row.Cluster {
				row.Address = privateAddress(n)
			} else {
				row.Path, row.RealAddress = identity.PathTransit, privateAddress(n)
			}
			rows = append(rows, row)
		}
		return rows
	}
	m.start()
	return m
}

// cut sets the loss between west and all other clusters.
func (m *mesh) cut(loss float64) {
	for _, a := range m.nodes {
		for _, b := range m.nodes {
			if (a.row.Cluster == "west") != (b.row.Cluster == "west") {
				m.net.lose(a.row.Address, b.row.Address, loss)
			}
		}
	}
}

func TestNodeDiesAmongEqualAddresses(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := equalAddresses(t, new(atomic.Bool))
		time.Sleep(30 * time.Second)
		for name, n := range m.nodes {
			if o := n.Overview(); len(o.Problems) > 0 || len(o.Pools[1].Members) != len(m.nodes) {
				t.Errorf("%s has the mesh pool %+v and the problems %q", name, o.Pools[1].Members, o.Problems)
			}
		}
		killed := time.Now()
		m.killNode("west/n2")
		m.waitState("west/n2", identity.NodeSuspect, "west/n2")
		if took := time.Since(killed); took > 2*time.Second {
			t.Errorf("known everywhere after %v", took)
		}
		for _, twin := range []string{"east/n2", "north/n2"} {
			if life := m.nodes["east/n1"].liveness(twin); life.Quarantined {
				t.Errorf("%s has the same address, and is %+v", twin, life)
			}
		}
	})
}

func TestLostLinkIsNotDeadNodes(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		var linkDown atomic.Bool
		m := equalAddresses(t, &linkDown)
		east := m.nodes["east/n1"]
		owner := m.nodes["west/n1"]
		lost := time.Now()
		linkDown.Store(true)
		m.cut(1)
		m.eventually("the link is reported", func() string {
			if r := east.reachOf("west"); r.State != identity.Unreachable || !r.LinkDown ||
				!east.liveness("west/n2").Quarantined {
				return fmt.Sprintf("%+v", r)
			}
			return ""
		})
		if took := time.Since(lost); took > 5*time.Second {
			t.Errorf("quarantined after %v", took)
		}
		if r := east.reachOf("north"); r.LinkDown || r.Quarantined {
			t.Errorf("north responds, but is %+v", r)
		}
		if problems := east.Overview().Problems.Messages(); !slices.ContainsFunc(problems, func(p string) bool {
			return strings.Contains(p, "transit link to it is down")
		}) {
			t.Errorf("the problems do not name the link: %q", problems)
		}

		// Its broadcasts end while the link is down, so only a pull brings this
		// entry.
		const key = "addresses/west/10.0.1.5"
		owner.mu.Lock()
		owner.owned[key] = true
		owner.mu.Unlock()
		owner.Publish(Entry{
			Key: key, Incarnation: owner.Incarnation, Sequence: 5, Value: []byte(`{}`),
		})
		time.Sleep(30 * time.Second)
		linkDown.Store(false)
		m.cut(0)
		m.eventually("the link is back", func() string {
			if _, ok := east.entry(key); !ok || east.reachOf("west").State != identity.Reachable ||
				east.reachOf("west").LinkDown {
				return fmt.Sprintf("has the entry: %t; %+v", ok, east.reachOf("west"))
			}
			return ""
		})
		for name, n := range m.nodes {
			n.mu.Lock()
			for of, states := range n.seenStates {
				if !slices.Equal(states, []identity.LivenessState{identity.NodeAlive}) {
					t.Errorf("%s has seen %s as %v", name, of, states)
				}
			}
			n.mu.Unlock()
		}
	})
}
