package path

import (
	"fmt"
	"net/netip"
	"testing"

	"causeway/identity"
)

var subnet = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}

func cluster(size int) (all []member) {
	for i := range size {
		all = append(all, member{
			name: identity.NodeName{Cluster: "east", Node: fmt.Sprint(i)}, subnets: subnet, state: identity.NodeAlive,
			readiness: at(full),
		})
	}
	return all
}

func TestElect(t *testing.T) {
	address := netip.MustParseAddr("192.0.2.9")
	favorite, _ := elect(claim{address: address}, cluster(2))
	rival := map[string]string{"0": "1", "1": "0"}[favorite]
	for name, c := range map[string]struct {
		change func(favorite, rival *member, c *claim)
		want   string
	}{
		"suspect": {func(f, _ *member, _ *claim) { f.state = identity.NodeSuspect }, rival},
		"left":    {func(f, _ *member, _ *claim) { f.state = identity.NodeLeft }, rival},
		"drained": {func(f, _ *member, _ *claim) { f.draining = true }, rival},
		"all drained": {func(f, r *member, _ *claim) {
			f.draining = true
			r.draining = true
		}, favorite},
		"agent of the owner down": {func(f, _ *member, c *claim) {
			f.state = identity.NodeAgentDown
			c.previous = favorite
		}, favorite},
		"agent down before a move": {func(f, _ *member, _ *claim) { f.state = identity.NodeAgentDown }, rival},
		"agent down, no history": {func(f, _ *member, c *claim) {
			f.state = identity.NodeAgentDown
			c.known = false
		}, favorite},
		"on another subnet": {func(f, _ *member, _ *claim) { f.subnets = nil }, rival},
		"on nobody's subnet": {func(f, r *member, _ *claim) {
			f.subnets = nil
			r.subnets = nil
		}, favorite},
		"the subnet's nodes dead": {func(f, r *member, _ *claim) {
			f.subnets = nil
			r.state = identity.NodeDead
		}, ""},
		"backend elsewhere": {func(_, _ *member, c *claim) { c.only = map[string]bool{rival: true} }, rival},
		"no backend":        {func(_, _ *member, c *claim) { c.only = map[string]bool{} }, ""},
	} {
		members := cluster(2)
		one := claim{address: address, known: true}
		if members[0].name.Node != favorite {
			members[0], members[1] = members[1], members[0]
		}
		c.change(&members[0], &members[1], &one)
		if got, _ := elect(one, members); got != c.want {
			t.Errorf("%s: node %q is elected, want %q", name, got, c.want)
		}
	}
}

func TestDeathMovesOnlyTheDeadNodesAddresses(t *testing.T) {
	before := cluster(4)
	after := cluster(4)
	shares := map[string]int{}
	after[0].state = identity.NodeDead
	for a := subnet[0].Addr(); subnet[0].Contains(a); a = a.Next() {
		was, _ := elect(claim{address: a}, before)
		is, _ := elect(claim{address: a}, after)
		shares[was]++
		if (was != is) != (was == "0") {
			t.Errorf("%s: node %s before node 0 dies, and %s after", a, was, is)
		}
	}
	for _, m := range before {
		if shares[m.name.Node] < 32 {
			t.Errorf("256 addresses are spread unevenly: %v", shares)
		}
	}
}
