package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
)

// world holds random Ends and generates random policies for them.
type world struct {
	*rand.Rand
	ends []End
	// clients are the ends, plus clients with hidden addresses.
	clients []End
}

func pick[T any](w *world, of ...T) T { return of[w.IntN(len(of))] }

func several[T any](w *world, most int, one func() T) (all []T) {
	for range w.IntN(most + 1) {
		all = append(all, one())
	}
	return all
}

func newWorld(seed uint64) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 0))}
	for i, kind := range []Kind{Pod, Pod, Pod, Pod, Pod, Pod, Host, RemoteNode, World, World, Stranger} {
		e := End{Kind: kind, Address: netip.MustParseAddr(fmt.Sprintf(pick(w, "10.0.0.%d", "10.0.1.%d", "10.9.0.%d", "fd00::%d"), i))}
		if kind == Pod {
			e.Cluster, e.Namespace = pick(w, "a", "b"), pick(w, nil, map[string]string{"team": "a"})
			e.Labels = map[string]string{identity.NamespaceLabel: pick(w, "a", "b"), pick(w, "app", "tier"): pick(w, "a", "b"), identity.PortLabels + "web": pick(w, "TCP-3", "UDP-3_TCP-8")}
		} else {
			e.Names = several(w, 2, func() string { return pick(w, "a.example", "b.a.example") })
		}
		w.ends = append(w.ends, e)
	}
	w.clients = slices.Clone(w.ends)
	for _, e := range append(w.ends[4:10:10], End{Kind: Gateway, Address: w.ends[1].Address}) {
		switch {
		case e.Kind == Pod && e.Address.Is4() && w.IntN(2) == 0:
			e.Within = netip.PrefixFrom(e.Address, 24).Masked()
		case e.Kind != Gateway:
			e.Within = Anywhere(e.Address)
		}
		w.clients = append(w.clients, e)
	}

	// Clients at a node port.
	for _, e := range append(w.ends[1:4:4], w.ends[7], w.ends[10]) {
		external := pick(w, w.ends[8], w.ends[9])
		e.External, e.Claimed = &external, e.Kind == RemoteNode || w.IntN(3) == 0
		if w.IntN(3) == 0 {
			e.Within, external.Within = Anywhere(e.Address), Anywhere(external.Address)
		}
		e.Names = nil
		external.Names = nil
		w.clients = append(w.clients, e)
	}
	return w
}

func (w *world) PortValues(string) []string { return []string{"TCP-3", "UDP-3_TCP-8"} }

func (w *world) AddressesWith(label, value string) (all []netip.Addr) {
	for _, e := range w.ends {
		if e.Labels[label] == value {
			all = append(all, e.Address)
		}
	}
	return all
}

func (w *world) selector() Selector {
	return several(w, 2, func() Requirement {
		key := pick(w, "app", "tier", ClusterLabel, identity.NamespaceLabel, NamespaceLabels+"team", NamespaceLabels+NameLabel)
		return Requirement{Key: key, Values: pick(w, nil, []string{"a"}, []string{"a", "b"}), Not: w.IntN(4) == 0}
	})
}

func (w *world) block() netip.Prefix {
	return netip.MustParsePrefix(pick(w, "0.0.0.0/0", "::/0", "10.0.0.0/16", "10.0.1.0/24", "10.0.0.0/30", "fd00::4/126"))
}

func (w *world) peer() Peer {
	return pick(w, Peer{Any: true}, Peer{Kind: Pod, Pods: w.selector()}, Peer{Kind: pick(w, Host, RemoteNode, World)},
		Peer{Block: w.block(), Except: several(w, 1, w.block), Outside: w.IntN(3) == 0},
		Peer{Name: pick[Pattern](w, "*.example", "*.a.example", "**.example"), Outside: w.IntN(2) == 0})
}

func (w *world) port() Port {
	first := uint16(w.IntN(12))
	return Port{Protocol: pick(w, TCP, UDP), First: first, Last: pick(w, first, first+5, 65535), Name: pick(w, "", "", "web")}
}

func (w *world) policy() *Policy {
	p := &Policy{Ref: Ref{Name: fmt.Sprint(w.Uint32())}, Tier: pick(w, Admin, Network, Network, Baseline), Priority: w.IntN(2), Guest: w.IntN(3) == 0}
	spec := Spec{Subject: w.selector(), Rules: several(w, 5, func() Rule {
		r := Rule{Direction: pick(w, Egress, Ingress), Action: pick(w, Allow, Deny, Pass), Peers: several(w, 2, w.peer), Ports: several(w, 2, w.port)}
		r.DeniesHost = p.Tier == Network && r.Action == Deny && r.Direction == Ingress && len(r.Peers) == 1
		if p.Tier == Network && r.Action == Pass {
			r.Action, r.Authenticated, r.L7 = Allow, w.IntN(4) == 0, pick(w,
				&L7{DNS: []Pattern{pick[Pattern](w, "a.*", "b.*")}},
				&L7{ServerNames: []Pattern{pick[Pattern](w, "a.example", "*")}})
		}
		return r
	})}
	spec.Isolates = [2]bool{p.Tier != Admin && w.IntN(2) == 0, p.Tier != Admin && w.IntN(2) == 0}
	p.Specs = []Spec{spec}
	return p
}

// peersOf finds the matching peers as the datapath does.
func peersOf(set *Set, e *End) []ID {
	index := NewIndex(set.Peers)
	var longest netip.Prefix
	for _, p := range index.Prefixes() {
		if p.Contains(e.Address) && p.Bits() > longest.Bits() {
			longest = p
		}
	}
	byAddress := index.At(longest)
	if id := HiddenPeer(e.Address); e.Within.IsValid() || e.Kind == Gateway {
		byAddress = []ID{id, id | Outside}
		if e.Within.Bits() > 0 {
			byAddress = append(byAddress, index.Containing(e.Within)...)
		}
	}
	peers := slices.Concat([]ID{Anybody}, index.Of(e), byAddress)
	for id, pattern := range set.Names {
		if slices.ContainsFunc(e.Names, pattern.Matches) {
			peers = append(peers, id)
		}
	}
	return slices.DeleteFunc(peers, func(id ID) bool { return id&Outside != 0 && e.Kind != World })
}

// sumOf combines each peer's longest-prefix match, as the datapath does.
func sumOf(entries map[Entry]Effect, peers []ID, d Direction, c *Connection) (sum Effect) {
	for _, peer := range peers {
		e := Entry{Peer: peer, Direction: d, Bits: protocolBits + portBits, Protocol: c.Protocol, Port: c.Port}
		for _, ok := entries[e]; !ok && e.Bits > 0; _, ok = entries[e] {
			e = e.parent()
		}
		sum = sum.add(entries[e])
	}
	return sum
}

func TestCompiledRulesAgreeWithDecide(t *testing.T) {
	reasons := map[Reason]int{}
	for seed := range uint64(600) {
		w := newWorld(seed)
		policies := several(w, 6, w.policy)
		for i := 0; i < len(policies) && seed%2 == 0; i++ {
			policies[i] = policies[i].Resolve("a", nil)
		}
		set := Compile(policies, &w.ends[0], w)
		if set == nil {
			set = &Set{}
		}
		entries, err := set.Entries()
		if err != nil {
			t.Fatal(err)
		}
		for range 50 {
			d := pick(w, Egress, Ingress)
			peer := pick(w, w.ends...)
			c := &Connection{From: w.ends[0], To: peer, Protocol: pick(w, TCP, UDP, ICMP), Port: uint16(w.IntN(20)), Authenticated: w.IntN(2) == 0}
			if d == Ingress {
				peer = pick(w, w.clients...)
				c.From, c.To = peer, c.From
			}
			peers := peersOf(set, &peer)
			want := Decide(policies, d, c)
			if d == Ingress && peer.Kind == Host {
				if denied := sumOf(entries, []ID{ownNode}, d, c) != (Effect{}); denied == want.Allowed {
					t.Fatalf("seed %d, %+v: the kernel denies it: %v; but %s", seed, c, denied, want)
				}
				continue
			}
			standing := &Standing{Peers: peers, Authenticated: c.Authenticated}
			allowed, narrowed := sumOf(entries, peers, d, c).outcome(c.Authenticated)
			if peer.External != nil {
				standing.Masqueraded, standing.Claimed, standing.External = true, peer.Claimed, peersOf(set, peer.External)
				permit := set.Permit(d, standing, c.Protocol, c.Port)
				allowed = permit.Allowed
				narrowed = len(permit.Only) > 0
			}
			if allowed != want.Allowed || narrowed != want.Narrowed() {
				t.Fatalf("seed %d, %s of %+v: the kernel allows it: %v, narrowed: %v; but %s", seed, d, c, allowed, narrowed, want)
			}
			c.Said = pick(w, &Said{Query: "a.example."}, &Said{ServerName: pick(w, "a.example", "b.a.example", "c")},
				&Said{}, &Said{TLS: true})
			permit := set.Permit(d, standing, c.Protocol, c.Port)
			want = Decide(policies, d, c)
			reasons[want.Reason]++
			if permit.Allows(c.Said) != want.Allowed {
				t.Fatalf("seed %d, %s of %+v: the proxy has %+v; but %s", seed, d, c, permit, want)
			}
		}
	}
	for reason := Open; reason <= NotSaid; reason++ {
		if reasons[reason] < 20 {
			t.Errorf("reason %d is hardly tried: %v", reason, reasons)
		}
	}
}

// BenchmarkIndex finds the peers of 100,000 identities among 10,000 selectors,
// plus a wildcard.
func BenchmarkIndex(b *testing.B) {
	peers := map[ID]Peer{2: {Kind: Pod}}
	for i := range 10_000 {
		p := Peer{Kind: Pod, Pods: Selector{Is("app", fmt.Sprint(i)), Is(ClusterLabel, "a")}}
		peers[p.id()] = p
	}
	ends := make([]End, 100_000)
	for i := range ends {
		ends[i] = End{Kind: Pod, Cluster: "a", Labels: map[string]string{"app": fmt.Sprint(i), identity.NamespaceLabel: "a"}}
	}
	for b.Loop() {
		index := NewIndex(peers)
		for i := range ends {
			index.Of(&ends[i])
		}
	}
}
