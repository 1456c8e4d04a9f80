package nodecidrs

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func cidrs(text string) (all []netip.Prefix) {
	for word := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParsePrefix(word))
	}
	return all
}

func TestPlan(t *testing.T) {
	const one, two = "10.0.0.0/24", "10.0.0.0/23"
	a := Node{Name: "a"}
	b := Node{Name: "b"}
	has := func(name, text string) Node { return Node{Name: name, CIDRs: cidrs(text)} }
	released := func(ago time.Duration) []claim { return []claim{{"b", cidrs(one), epoch.Add(-ago)}} }
	for name, tc := range map[string]struct {
		pools             string
		claims            []claim
		nodes             []Node
		assigned, problem string
	}{
		"IPv6 first":      {"fd00::/48 " + two, nil, []Node{a, b}, "a[fd00::/64 10.0.0.0/24]b[fd00:0:0:1::/64 10.0.1.0/24]", ""},
		"second pool":     {one + " 10.9.0.0/16", nil, []Node{a, b}, "a[10.0.0.0/24]b[10.9.0.0/24]", ""},
		"other sizes":     {"10.0.0.0/16", nil, []Node{a, has("b", two), has("c", "10.0.2.64/26")}, "a[10.0.3.0/24]", ""},
		"one family full": {two + " fd00::/64", nil, []Node{a, b}, "a[10.0.0.0/24 fd00::/64]", "no free /64"},
		"interrupted":     {two, []claim{{Node: "b", CIDRs: cidrs(one)}}, []Node{a, b}, "a[10.0.1.0/24]b[10.0.0.0/24]", ""},
		"reserved":        {two, released(reserveAtLeast), []Node{a}, "a[10.0.1.0/24]", ""},
		"expired":         {two, released(reserveFor), []Node{a}, "a[10.0.0.0/24]", ""},
		"needed":          {one, released(reserveAtLeast), []Node{a}, "a[10.0.0.0/24]", ""},
		"needed too soon": {one, released(time.Minute), []Node{a}, "", "becomes free"},
		"same name":       {one, released(0), []Node{b}, "b[10.0.0.0/24]", ""},
		"taken meanwhile": {two, released(0), []Node{has("a", one), b}, "b[10.0.1.0/24]", ""},
		"other pools":     {"10.9.0.0/16", released(0), []Node{b}, "b[10.9.0.0/24]", ""},
		"new or virtual":  {two, nil, []Node{{Name: "a", created: epoch}, {Name: "b", unsupported: true}}, "", ""},
		"overlap":         {two, nil, []Node{has("a", two), has("b", "10.0.1.0/24")}, "", "overlaps 10.0.0.0/23 of node a"},
		"outside":         {one, nil, []Node{has("a", two)}, "", "outside"},
		"Kubernetes":      {two, nil, []Node{a, {Name: "b", CIDRs: cidrs(one), Allocator: "k3s"}}, "", "k3s has allocated"},
	} {
		p := Pools{CIDRs: cidrs(tc.pools)}.plan(tc.claims, tc.nodes, epoch)
		var assigned, problems string
		for _, n := range p.assign {
			assigned += fmt.Sprint(n.Name, n.CIDRs)
		}
		for _, problem := range p.problems {
			problems += problem.message
		}
		if assigned != tc.assigned || !strings.Contains(problems, tc.problem) || (tc.problem == "" && problems != "") {
			t.Errorf("%s: got %q and %q, want %q and %q", name, assigned, problems, tc.assigned, tc.problem)
		}
	}
}

// Nodes come and go in a small pool, while patches are delayed or lost.
func TestNoCIDRIsSharedOrReusedEarly(t *testing.T) {
	pools := Pools{CIDRs: cidrs("10.0.0.0/22 fd00::/61")}
	random := rand.New(rand.NewPCG(1, 2))
	var claims []claim
	var nodes, patches []Node
	owner := map[netip.Prefix]string{}
	used := map[netip.Prefix]time.Time{}
	moves := 0
	for step := range 5000 {
		now := epoch.Add(time.Duration(step) * 10 * time.Second)
		name := fmt.Sprint(random.IntN(7))
		if i := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == name }); i < 0 && step%5 == 0 {
			nodes = append(nodes, Node{Name: name, created: now})
		} else if step%5 == 0 {
			nodes = slices.Delete(nodes, i, i+1)
		}
		p := pools.plan(claims, nodes, now)
		claims = p.claims
		patches = append(patches, p.assign...)
		if again := pools.plan(claims, nodes, now); string(encode(again.claims)) != string(encode(claims)) {
			t.Fatalf("a second replica changes %v to %v", claims, again.claims)
		}
		for i, n := range nodes {
			late := slices.IndexFunc(patches, func(p Node) bool { return p.created.Equal(n.created) })
			if late >= 0 && random.IntN(10) == 0 {
				nodes[i] = patches[late]
			}
			for _, cidr := range nodes[i].CIDRs {
				if owner[cidr] != n.Name {
					moves++
					if now.Sub(used[cidr]) < reserveAtLeast {
						t.Fatalf("node %s has %s, %v after node %s", n.Name, cidr, now.Sub(used[cidr]), owner[cidr])
					}
				}
				owner[cidr] = n.Name
				used[cidr] = now
			}
		}
	}
	if moves < 100 {
		t.Errorf("CIDRs were reused only %d times", moves)
	}
}
