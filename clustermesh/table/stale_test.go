package table

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/lb"
)

// Each step is one transaction. "list" writes the backend shop/cart at 10.1.1.5 on
// node1, "watch" does that after the first listing,
// and "entry:POD" and "withdraw" write and delete the address entry of that IP.
func TestWhichBackendsCount(t *testing.T) {
	const counts, absent = "", "node node1 has no such pod attached at that IP"
	const taken = "its IP now belongs to pod shop/other"
	for _, test := range []struct{ name, steps, want string }{
		{"an attached pod", "cni census entry:cart list", counts},
		{"the slice comes first", "cni census list entry:cart", counts},
		{"listed after a reboot", "cni census list", absent},
		{"the census comes last", "cni list census", absent},
		{"the addresses are not known yet", "cni list", counts},
		{"a deleted pod", "cni entry:cart list withdraw", absent},
		{"a reused IP", "cni census entry:cart list entry:other", taken},
		{"listed at a reused IP", "cni census entry:other list", taken},
		{"a reused IP that is free again", "cni census entry:other list withdraw", absent},
		{"the pod returns", "cni census entry:cart list withdraw entry:cart", counts},
		{"no pod", "cni census entry:other manual list", counts},
		{"a reference without a namespace", "cni census entry:cart bare list", counts},
		{"the host network", "cni census entry: list", counts},
		{"a second interface", "cni census outside list", counts},
		{"a node without an agent", "list", counts},
		{"an IP that moved from such a node", "list entry:other", taken},
		{"the agent leaves", "chained census entry:cart list withdraw leave", counts},
		{"its entries go last", "chained census entry:cart list leave withdraw", counts},
		{"a cni node expires", "cni census list leave list", absent},

		{"an unattached pod", "chained census list", counts},
		{"an unattached pod of a peer", "chained peer census list", absent},
		{"a chained reboot", "chained census entry:cart list withdraw", absent},
		{"terminating after that", "chained census entry:cart list withdraw terminate list", absent},
		{"ready again, but unattached", "chained census entry:cart list withdraw unlist list", counts},
		{"listed after a chained reboot", "chained departed:cart census list", absent},
		{"the departure comes last", "chained census list departed:cart census", absent},
		{"unattached at a departed pod's IP", "chained departed:other census list", counts},
		{"started while the agent is down", "chained census entry:other down watch", counts},
		{"first listed while the agent is down", "chained census entry:other down list", taken},
		{"stale before the agent went down", "chained census entry:other list down terminate watch", taken},
		{"contradicted by the next agent", "chained census entry:other down watch entry:other", taken},
		{"no pod starts without a cni agent", "cni census entry:other down watch", taken},
	} {
		t.Run(test.name, func(t *testing.T) {
			tables, err := NewTables()
			if err != nil {
				t.Fatal(err)
			}
			name := identity.NodeName{Cluster: "east", Node: "node1"}
			ip := netip.MustParseAddr("10.1.1.5")
			node := identity.Node{Cluster: "east", Name: "node1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.1.0/26")}}
			census := Census{NodeName: name}
			entry := identity.Address{Cluster: "east", Node: "node1", Prefix: netip.PrefixFrom(ip, 32)}
			slice := lb.Slice{
				Cluster: "east", Service: lb.Name{Namespace: "shop", Name: "cart"}, Slice: "_cart",
				Backends: []lb.SliceBackend{{Address: ip, Node: "node1", Endpoint: "shop/cart"}},
			}

			for step := range strings.FieldsSeq(test.steps) {
				txn := tables.DB.WriteTxn(tables.Nodes, tables.Addresses, tables.Backends, tables.Stale, tables.Censuses, tables.Liveness)
				switch verb, pod, _ := strings.Cut(step, ":"); verb {
				case "cni", "chained":
					node.Chained = verb == "chained"
					_, err = Put(txn, tables.Nodes, node, Equal)
				case "peer":
					census.Peer = true
				case "departed":
					census.Departed = []identity.Departure{identity.DepartureOf("shop/"+pod, ip)}
				case "census":
					err = PutCensus(txn, tables, census)
				case "leave":
					err = DropCensus(txn, tables, name, node.Chained)
					_ = Remove(txn, tables.Nodes, name.String())
				case "down":
					_, err = Put(txn, tables.Liveness, identity.Liveness{Cluster: "east", Node: "node1", State: identity.NodeAgentDown}, Equal)
				case "entry":
					entry.Endpoint = strings.TrimSuffix("shop/"+pod, "shop/")
					entry.Sequence++
					_, err = Put(txn, tables.Addresses, entry, Equal)
				case "withdraw":
					err = Remove(txn, tables.Addresses, tables.Addresses.Key(entry))
				case "manual":
					slice.Backends[0].Endpoint = ""
				case "bare":
					slice.Backends[0].Endpoint = "/cart"
				case "outside":
					slice.Backends[0].Address = netip.MustParseAddr("10.1.1.99")
				case "terminate":
					slice.Backends[0].Terminating = true
				case "list":
					err = PutSlice(txn, tables, slice)
				case "watch":
					err = PutRecentBackend(txn, tables, slice.Row(0))
				case "unlist":
					err = DropSlice(txn, tables, slice)
				default:
					t.Fatalf("unknown step %s", step)
				}
				if err == nil {
					err = JudgeBackends(txn, tables)
				}
				txn.Commit()
				if err != nil {
					t.Fatal(err)
				}
			}

			read := tables.DB.ReadTxn()
			got := counts
			stale := tables.StaleOf(read, "", slice.Service)
			if len(stale) > 0 {
				got = stale[0].Reason()
			}
			if rows := len(stale) + tables.Backends.NumObjects(read); got != test.want || rows != 1 {
				t.Errorf("after %q, the backend has %d rows and the reason %q, want %q", test.steps, rows, got, test.want)
			}

			copied := slice.Row(0)
			copied.Service = lb.DerivedName(slice.Service)
			txn := tables.DB.WriteTxn(tables.Backends, tables.Stale)
			defer txn.Abort()
			if err := PutCopy(txn, tables, copied, slice.Service); err != nil {
				t.Fatal(err)
			}
			if staleCopies := tables.StaleOf(txn, "", copied.Service); len(staleCopies) != len(stale) {
				t.Errorf("after %q, the stale copies are %v, unlike the originals %v", test.steps, staleCopies, stale)
			}
		})
	}
}
