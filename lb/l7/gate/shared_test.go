package gate

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"causeway/lb/l7/state"
	"causeway/policy"
)

// countingKernel has a generation, as the BPF maps do, and counts the evaluations.
type countingKernel struct {
	fakeKernel
	generation  uint64
	evaluations int
}

func (k *countingKernel) Generation() (uint64, error) { return k.generation, nil }

func (k *countingKernel) Standing(f *policy.Flow) (policy.Standing, error) {
	k.evaluations++
	return k.fakeKernel.Standing(f)
}

func newSharingGate(sets ...*policy.Set) (*Gate, *countingKernel) {
	k := &countingKernel{}
	g := New(func(string) (Kernel, error) { return k, nil }, slog.New(slog.DiscardHandler))
	g.Apply([]state.Update{{Self: &state.Self{Maps: "maps"}}})
	for _, set := range sets {
		g.Apply([]state.Update{{Set: set}})
	}
	return g, k
}

func TestConnectionsShareVerdictsUntilAChange(t *testing.T) {
	open := egress(policy.Rule{Direction: policy.Egress, Peers: anybody})
	closed := egress()
	g, k := newSharingGate(open, closed)
	want := func(when string, allowed bool, evaluations int, backends ...netip.AddrPort) {
		t.Helper()
		k.evaluations = 0
		for range 10 {
			for _, to := range backends {
				if g.Service(client).Allows(to, nil) != allowed {
					t.Fatalf("%s, a new connection to %s: allowed = %t", when, to, !allowed)
				}
			}
		}
		if k.evaluations != evaluations {
			t.Errorf("%s: %d evaluations, want %d", when, k.evaluations, evaluations)
		}
	}
	move := func(to *policy.Set) {
		k.standing.Set = to.ID
		k.generation++
	}

	other := netip.MustParseAddrPort("10.0.0.3:80")
	want("without a policy", true, 1, backend, other)
	established := g.Service(client)
	established.Allows(backend, nil)

	// No tick has passed, as when another pod has just taken the IP.
	move(closed)
	want("under a default deny", false, 2, backend, other)
	g.Tick()
	if established.Allows(backend, nil) {
		t.Error("an open connection is still allowed after a tick")
	}

	move(open)
	want("under a policy that allows all", true, 1, backend)
}

func TestNewDNSAnswerAppliesAtOnce(t *testing.T) {
	set := egress(policy.Rule{Direction: policy.Egress, Peers: []policy.Peer{{Name: "api.example"}}})
	g, k := newSharingGate(set)
	k.standing.Set = set.ID
	if g.Service(client).Allows(backend, nil) {
		t.Fatal("an address that no answer had is allowed")
	}

	for id := range set.Names {
		k.standing.Peers = append(k.standing.Peers, id)
	}
	if !g.Service(client).Allows(backend, nil) {
		t.Error("an admitted address is denied until the next tick")
	}
}

func TestOnlyRepeatedAnswersAreSkipped(t *testing.T) {
	set := egress(policy.Rule{Direction: policy.Egress, Peers: []policy.Peer{{Name: "api.example"}}})
	k := &fakeKernel{}
	v := &Verdict{sets: []*policy.Set{set, noRules}, enforced: policy.Permit{DNS: true}, kernel: k, answers: new(recentAnswers)}
	k.standing.Set = set.ID

	for _, address := range []netip.Addr{backend.Addr(), backend.Addr(), client.Addr()} {
		if err := v.Admit("api.example", []netip.Addr{address}, time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	if len(k.admitted) != 2 {
		t.Errorf("two different addresses caused %d writes", len(k.admitted))
	}
}
