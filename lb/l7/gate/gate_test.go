package gate

import (
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/l7/state"
	"causeway/policy"
)

var (
	client  = netip.MustParseAddrPort("10.0.0.1:40000")
	backend = netip.MustParseAddrPort("10.0.0.2:80")
	anybody = []policy.Peer{{Any: true}}
)

// fakeKernel stands in for the BPF maps of a node with one pod.
type fakeKernel struct {
	standing policy.Standing
	err      error
	admitted []policy.ID
	recorded []string
	denials  []policy.Denial
}

func (k *fakeKernel) Detour(netip.AddrPort, netip.Addr, policy.Protocol) (policy.Flow, error) {
	return policy.Flow{}, errors.New("not redirected")
}

func (k *fakeKernel) Standing(*policy.Flow) (policy.Standing, error) { return k.standing, k.err }

func (k *fakeKernel) Admit(_, _ netip.Addr, peers []policy.ID, _ time.Duration) error {
	k.admitted = append(k.admitted, peers...)
	return nil
}

func (k *fakeKernel) RecordAnswer(_ netip.Addr, name string, _ []netip.Addr, _ time.Duration) error {
	k.recorded = append(k.recorded, name)
	return nil
}

func (k *fakeKernel) Deny(_ policy.Flow, how policy.Denial) error {
	k.denials = append(k.denials, how)
	return nil
}

// egress compiles a default-deny policy with some rules.
func egress(rules ...policy.Rule) *policy.Set {
	p := &policy.Policy{
		Tier: policy.Network, Specs: []policy.Spec{{Isolates: [2]bool{policy.Egress: true}, Rules: rules}},
	}
	return policy.Compile([]*policy.Policy{p}, &policy.End{Kind: policy.Pod}, nil)
}

func newGate(enforced, audited *policy.Set) (*Gate, *fakeKernel) {
	k := &fakeKernel{standing: policy.Standing{Set: enforced.ID, Audited: audited.ID}}
	g := New(func(string) (Kernel, error) { return k, nil }, slog.New(slog.DiscardHandler))
	g.Apply([]state.Update{{Self: &state.Self{Maps: "maps"}}, {Set: enforced}, {Set: audited}})
	return g, k
}

// withHeader is a request that has one header.
type withHeader string

func (withHeader) Method() []byte { return nil }
func (withHeader) Host() []byte   { return nil }
func (withHeader) Path() []byte   { return nil }

func (h withHeader) Field(name string) []byte {
	if name != string(h) {
		return nil
	}
	return []byte("1")
}

func TestAllowAndDeny(t *testing.T) {
	type rules = []policy.Rule
	port := func(n uint16) policy.Rule {
		return policy.Rule{Peers: anybody, Ports: []policy.Port{{Protocol: policy.TCP, First: n, Last: n}}}
	}
	http := policy.Rule{
		Peers: anybody, L7: &policy.L7{HTTP: []policy.HTTP{{Headers: []policy.Header{{Name: "token"}}}}},
	}
	tls := policy.Rule{Peers: anybody, L7: &policy.L7{ServerNames: []policy.Pattern{"*.example"}}}
	for name, c := range map[string]struct {
		rules   rules
		request policy.Request
		sni     string
		want    bool
	}{
		"default deny":      {},
		"allowed port":      {rules: rules{port(80)}, want: true},
		"other port":        {rules: rules{port(81)}},
		"other peer":        {rules: rules{{Peers: []policy.Peer{{Kind: policy.World}}}}},
		"deny wins":         {rules: rules{port(80), {Action: policy.Deny, Peers: anybody}}},
		"unauthenticated":   {rules: rules{{Peers: anybody, Authenticated: true}}},
		"allowed request":   {rules: rules{http}, request: withHeader("token"), want: true},
		"other request":     {rules: rules{http}, request: withHeader("other")},
		"not HTTP":          {rules: rules{http}},
		"L4 rule overrides": {rules: rules{http, port(80)}, request: withHeader("other"), want: true},
		"allowed SNI":       {rules: rules{tls}, sni: "a.example", want: true},
		"other SNI":         {rules: rules{tls}, sni: "a.b.example"},
		"no SNI":            {rules: rules{tls}},
	} {
		g, _ := newGate(egress(c.rules...), noRules)
		pass := g.Service(client)
		pass.ServerName = c.sni
		if pass.Allows(backend, c.request) != c.want {
			t.Errorf("%s: want allowed to be %v", name, c.want)
		}
		g, k := newGate(noRules, egress(c.rules...))
		pass = g.Service(client)
		pass.ServerName = c.sni
		if !pass.Allows(backend, c.request) ||
			slices.Contains(k.denials, policy.WouldRefuse) == c.want {
			t.Errorf("%s in audit mode: denied, or wrongly counted as %v", name, k.denials)
		}
	}
}

func TestOpenConnectionsFailClosed(t *testing.T) {
	for name, fault := range map[string]func(*fakeKernel){
		"unreadable maps": func(k *fakeKernel) { k.err = errors.New("injected") },
		"unknown set":     func(k *fakeKernel) { k.standing.Set++ },
		"closed set":      func(k *fakeKernel) { k.standing.Set = policy.ClosedSet },
	} {
		bubble.Test(t, func(t *testing.T) {
			g, k := newGate(egress(policy.Rule{Peers: anybody}), noRules)
			pass := g.Service(client)
			before := pass.Allows(backend, nil)
			fault(k)
			g.Tick()
			if !before || pass.Allows(backend, nil) {
				t.Errorf("%s: want the connection allowed, and then denied", name)
			}
		})
	}
}

func TestSetThatArrivesLate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g, k := newGate(egress(), noRules)
		late := egress(policy.Rule{Peers: anybody})
		k.standing.Set = late.ID
		time.AfterFunc(setWait/2, func() { g.Apply([]state.Update{{Set: late}}) })
		if !g.Service(client).Allows(backend, nil) {
			t.Error("the connection is denied")
		}
	})
}

func TestResync(t *testing.T) {
	g, _ := newGate(egress(), noRules)
	g.Apply([]state.Update{{Reset: true}})
	if g.Service(client).Allows(backend, nil) {
		t.Error("the policy is not enforced during a resync")
	}
	g.Apply([]state.Update{{Synced: true}})
	if !g.Service(client).Allows(backend, nil) {
		t.Error("a deleted policy is enforced after the resync")
	}
	if g.Detour(client, backend.Addr(), policy.TCP).Allows(backend, nil) {
		t.Error("a direct connection to the proxy's port is allowed")
	}
}

func TestAdmit(t *testing.T) {
	dns := policy.Rule{Peers: anybody, L7: &policy.L7{DNS: []policy.Pattern{"*"}}}
	fqdn := func(p policy.Pattern) policy.Rule { return policy.Rule{Peers: []policy.Peer{{Name: p}}} }
	matching := egress(dns, fqdn("*.example"))
	other := egress(dns, fqdn("b.example"))
	for name, c := range map[string]struct {
		enforced, audited, next *policy.Set
		admitted, recorded      bool
	}{
		"matching name":                     {matching, noRules, nil, true, true},
		"other name":                        {other, noRules, nil, false, true},
		"rule added during the query":       {other, noRules, matching, true, true},
		"server trusted only in audit mode": {egress(fqdn("*.example")), matching, nil, false, false},
	} {
		g, k := newGate(c.enforced, c.audited)
		v := g.Service(client).Verdict(backend)
		if c.next != nil {
			g.Apply([]state.Update{{Set: c.next}})
			k.standing.Set = c.next.ID
		}
		err := v.Admit("a.example.", []netip.Addr{backend.Addr()}, time.Minute)
		if err != nil || len(k.admitted) > 0 != c.admitted || len(k.recorded) > 0 != c.recorded {
			t.Errorf("%s: admitted %v, recorded %v, error %v", name, k.admitted, k.recorded, err)
		}
	}
}

// forPath is a request without headers.
type forPath struct {
	withHeader
	path string
}

func (r forPath) Path() []byte { return []byte(r.path) }

func TestOutcomesAreKeptForRecords(t *testing.T) {
	only := func(header string) *policy.Set {
		return egress(policy.Rule{
			Peers: anybody, L7: &policy.L7{HTTP: []policy.HTTP{{Headers: []policy.Header{{Name: header}}}}},
		})
	}
	g, _ := newGate(noRules, only("token"))
	pass := g.Service(client)
	audited := func(path string) bool {
		_, audited := pass.Outcome(nil, []byte(path))
		return audited
	}
	pass.Allows(backend, forPath{"", "/a"})
	pass.Allows(backend, forPath{"token", "/b"})
	if !audited("/a") || audited("/b") {
		t.Error("want only /a audited")
	}
	pass.Allows(backend, forPath{"token", "/a"})
	if audited("/a") {
		t.Error("an allowed request inherits an earlier audit")
	}
	pass.Refused(backend)
	if denied, _ := pass.Outcome(nil, nil); denied != backend {
		t.Errorf("denied %v", denied)
	}
}
