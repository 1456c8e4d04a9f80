package e2e

import (
	"fmt"
	"net/netip"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// An "internet only" policy closes a peer's pods, although their alias IPs are
// outside its exceptions.
func TestPoliciesWithOverlappingCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	parallel(t)
	b := newPolicyBed(t, testbed.Options{Nodes: 1, SameRanges: true})
	app := b.party("east/default/app", "node1")
	peer := b.party("west/default/peer", "node1")
	world := b.outsider("east")
	aliased := func(p *party, in, of string) *party {
		aliases := b.peerOf(in, of).Aliases
		return &party{p.name, p.netns, aliases.Local(p.v4), aliases.Local(p.v6)}
	}
	app, peer = aliased(app, "west", "east"), aliased(peer, "east", "west")
	real, _ := b.peerOf("east", "west").Aliases.Real(peer.v6)
	want := func(allowed bool) {
		t.Helper()
		for _, port := range []string{"7001", "7001/tcp6"} {
			b.want(attempt{app, peer, port, allowed}, attempt{peer, app, port, allowed})
		}
		b.want(attempt{app, world, "7001", true})
	}
	want(true)
	blocks := `[{ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8]}}, {ipBlock: {cidr: "::/0", except: ["` + netip.PrefixFrom(real, 128).String() + `"]}}]`
	b.apply("east", about("app", "egress: [{to: "+blocks+"}], ingress: [{from: "+blocks+"}]"))
	want(false)

	b.apply("west", ciliumAbout("peer", "egress: [{toEntities: [all], authentication: {mode: required}}]"))
	b.apply("east", about("app", "egress: [{}], ingress: [{}]"))
	for _, to := range []netip.Addr{app.v4, app.v6} {
		port := b.echoOnce(peer, netip.AddrPortFrom(to, 7001))
		b.observed("west/node1", fmt.Sprint("--from-port ", port), "established, .*; authenticated")
	}
}
