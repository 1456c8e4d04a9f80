package datapath_test

import (
	"net/netip"
	"testing"
	"time"

	"causeway/policy"
)

// A name without L7 rules does not take another name's connections from the proxy.
func TestSharedAddressGoesThroughProxy(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		t.Parallel()
		n := newMesh(t, opts, 1).nodes[0]
		client := n.addPod(300)
		server := outsider(n.podSide())
		set := client.enforce(policy.Egress,
			policy.Rule{Peers: []policy.Peer{{Name: "api.example"}}, L7: &policy.L7{HTTP: []policy.HTTP{{}}}},
			policy.Rule{Peers: []policy.Peer{{Name: "login.example"}}})
		resolve := func(name policy.Pattern, to netip.Addr) {
			for id, pattern := range set.Names {
				if pattern == name {
					must(t, n.dp.Policies().View().Admit(client.addr(), to, []policy.ID{id}, time.Hour))
				}
			}
		}
		want := func(what string, to netip.Addr, port uint16, proxied bool) {
			t.Helper()
			p := packet{
				srcMAC: client.row.MAC, dstMAC: client.row.HostMAC,
				src: client.addr(), dst: to, srcPort: port, dstPort: 443,
			}
			verdict, out := n.run(n.dp.PodProgram(), p.bytes(), skBuff{Ifindex: uint32(client.row.IfIndex)})
			end := 14 + headerLen(to)
			dst, _ := netip.AddrFromSlice(out[end-to.BitLen()/8 : end])
			if verdict == verdictDrop || (dst == n.podSide()) != proxied {
				t.Errorf("%s: verdict %d, sent to %s; want through the proxy: %v", what, int32(verdict), dst, proxied)
			}
		}
		resolve("api.example", server)
		resolve("login.example", server)
		want("the restricted name first", server, 40000, true)

		server = server.Next()
		resolve("login.example", server)
		want("only the other name", server, 40001, false)
		resolve("api.example", server)
		want("the restricted name second", server, 40002, true)
		for until := time.Now().Add(250 * time.Millisecond); time.Now().Before(until) && !t.Failed(); {
			want("the earlier connection, beyond its cached verdict", server, 40001, false)
			time.Sleep(25 * time.Millisecond)
		}
	})
}
