package gossip

import (
	"fmt"
	"net/netip"
	"testing"

	"causeway/identity"
)

func TestReadiness(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := newMesh(t)
		observer := m.add("east/n1")
		subject := m.add("east/n2")
		for _, n := range []*node{observer, subject} {
			n.readiness = &Readiness{}
			n.make(n.SigningKey)
		}
		m.start()
		expect := func(when, node string, want *Readiness) {
			t.Helper()
			m.eventually(when, func() string {
				if got, known := observer.Readinesses()[node]; !known || !got.Equal(want) {
					return fmt.Sprintf("%s has %+v, want %+v", node, got, want)
				}
				return ""
			})
		}
		expect("at the start", "n2", &Readiness{})
		ready := Readiness{
			Services: ReadyToServe, Gateways: ReadyInPart, Down: []netip.Prefix{netip.MustParsePrefix("2001:db8::/64")},
		}
		subject.SetReadiness(ready)
		expect("after a change", "n2", &ready)

		m.killNode("east/n2")
		m.waitState("east/n2", identity.NodeDead, "east/n2")
		expect("after its death", "n2", &Readiness{Services: ReadyToKeep, Gateways: ReadyToKeep, Down: ready.Down})

		// Without etcd it knows no other node.
		m.net.power(subject.row.Address, true)
		subject.make(subject.SigningKey)
		subject.run()
		m.eventually("its return", func() string {
			state := observer.liveness("east/n2").State
			r := observer.Readinesses()["n2"]
			if r.Services > ReadyToKeep {
				t.Fatalf("the rebooted node is %s with %+v", state, r)
			}
			return difference(state, identity.NodeAlive)
		})
		expect("after a reboot", "n2", &Readiness{})
		subject.SetNodes(m.rows())
		subject.SetReadiness(ready)
		expect("with etcd", "n2", &ready)
	})
}
