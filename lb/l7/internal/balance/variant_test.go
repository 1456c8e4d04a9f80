package balance

import (
	"net/netip"
	"testing"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/policy"
)

// attempts records outcomes: S for 200, 5 for 500, U for 503, L for a connection
// error and N for a canceled attempt.
func attempts(e *Endpoint, outcomes string) {
	for _, c := range outcomes {
		e.Begin()
		e.End(map[rune]Outcome{
			'S': OutcomeOfStatus(200), '5': OutcomeOfStatus(500), 'U': OutcomeOfStatus(503), 'L': Failure, 'N': Neutral,
		}[c])
	}
}

func TestConsecutiveFailuresOfARoute(t *testing.T) {
	type o = routing.Outliers
	for _, tc := range []struct {
		outliers      o
		stays, ejects string
	}{
		{o{Errors: 3}, "55S5UNS55", "5UNL"},
		{o{GatewayErrors: 2}, "U5U555L", "UL"},
		{o{Errors: 2, LocalErrors: 3, SplitLocal: true}, "LL5LLSLL", "LLL"},
		{o{Errors: 2, SplitLocal: true}, "LLLLLL5", "5L5"},
		{o{LocalErrors: 1, Errors: 9}, "LLLLLLLL", "LLLLLLLLL"},
	} {
		tc.outliers.Base = time.Minute
		tc.outliers.MaxPercent = 100
		base := newBench(nil).fill(2, "east").port()
		all := base.Variant(&routing.Balancing{Outliers: &tc.outliers}).Endpoints()
		attempts(all[0], tc.stays)
		attempts(all[1], tc.ejects)
		if all[0].Health().Ejected || !all[1].Health().Ejected || all[1].Base().Health().Ejected {
			t.Errorf("%+v: %s must not eject, and %s must, for this route only", tc.outliers, tc.stays, tc.ejects)
		}
	}
}

func TestEjectionLimitsOfARoute(t *testing.T) {
	for _, tc := range []struct {
		percent    int
		atLeastOne bool
		want       int
	}{{10, false, 0}, {10, true, 1}, {50, false, 2}, {74, true, 2}, {100, false, 4}} {
		v := newBench(nil).fill(4, "east").port().Variant(&routing.Balancing{Outliers: &routing.Outliers{
			Errors: 1, Base: time.Minute, MaxPercent: tc.percent, AtLeastOne: tc.atLeastOne,
		}})
		for _, e := range v.Endpoints() {
			attempts(e, "5")
		}
		if v.ejected != tc.want {
			t.Errorf("%+v: %d of 4 are ejected", tc, v.ejected)
		}
	}

	b := newBench(nil).fill(2, "east")
	e := b.port().Variant(&routing.Balancing{Outliers: &routing.Outliers{
		Errors: 1, Base: 30 * time.Second, Max: 80 * time.Second, MaxPercent: 100,
	}}).Endpoints()[0]
	for i, step := range []struct{ healthy, ejected int }{{0, 30}, {0, 60}, {0, 80}, {0, 80}, {20, 60}, {600, 30}} {
		b.pass(time.Duration(step.healthy) * time.Second)
		attempts(e, "5")
		seconds := 0
		for ; e.Health().Ejected && seconds < 1000; seconds++ {
			b.pass(time.Second)
		}
		if seconds != step.ejected {
			t.Errorf("ejection %d lasted %d s, want %d", i, seconds, step.ejected)
		}
	}
}

func TestVariantFollowsItsService(t *testing.T) {
	b := newBench(func(o *lb.L7Options) { o.Failover = []string{"east", "west"} }).fill(1, "east", "west")
	v := b.port().Variant(&routing.Balancing{Algorithm: string(lb.LeastRequest)})
	expect := func(when, cluster string) {
		t.Helper()
		for range 20 {
			if e, err := v.Pick(&Query{}); err != nil || e.Target().Cluster != cluster {
				t.Fatalf("%s: got %v, %v; want an endpoint in %s", when, e, err, cluster)
			}
		}
	}
	expect("at first", "east")
	b.quarantine("east", 1, 1)
	expect("with east's node down", "west")
	b.quarantine("east", 0, 1)
	b.port().Endpoints()[0].SetHealthy(false, "test")
	expect("with east's health check failing", "west")
	b.port().Endpoints()[0].SetHealthy(true, "")
	expect("after its recovery", "east")
	b.options.Failover = nil
	b.options.Weights = []lb.ClusterWeight{{Cluster: "west", Weight: 1}}
	b.Apply([]state.Update{{Route: &lb.Route{Port: web, Options: b.options}}})
	expect("with all weight on west", "west")
	b.Apply([]state.Update{{TargetGone: &target("west", 1).TargetKey}})
	expect("without west's pod", "east")
	got := v.Route().Options.Algorithm
	if got != lb.LeastRequest || b.port().Route().Options.Algorithm != lb.RoundRobin {
		t.Errorf("the route's algorithm is %s, or the Service's has changed", got)
	}
	v.Release()
	if len(b.port().variants) > 0 {
		t.Error("the Service's port keeps a released variant")
	}
}

func TestResume(t *testing.T) {
	b := newBench(nil).fill(2, "east")
	p := b.port()
	e := p.Endpoints()[0]
	id := e.SessionID()
	if p.Resume(id, 0, false) != e || p.Resume(id+2, 0, true) != nil {
		t.Error("only an endpoint's own ID must find it")
	}
	attempts(e, "LLLLL")
	if p.Resume(id, 0, true) != nil {
		t.Error("a session stays on an ejected endpoint although another is healthy")
	}
	p.Endpoints()[1].SetHealthy(false, "test")
	if p.Resume(id, 0, true) != e || p.Resume(id, 0, false) != nil {
		t.Error("without a better endpoint, a session must stay, but only as a last resort")
	}

	// Another cluster knows the same pod by an alias IP.
	aliased := target("east", 1)
	aliased.Real, aliased.Address = aliased.Address, target("north", 9).Address
	other := newBench(nil)
	other.Apply([]state.Update{{Target: aliased}})
	if other.port().Resume(id, 0, false) == nil {
		t.Error("another cluster's gateway does not find the endpoint")
	}
}

// onlyBackend is a guard that allows one backend.
type onlyBackend struct{ *Endpoint }

func (o onlyBackend) Allows(to netip.AddrPort, _ policy.Request) bool { return to == o.address }
func (onlyBackend) Refused(netip.AddrPort)                            {}

func TestPolicyAppliesToASessionsEndpoint(t *testing.T) {
	p := newBench(nil).fill(2, "east").port()
	denied := p.Endpoints()[0]
	allowed := p.Endpoints()[1]
	if e, err := p.Pick(&Query{Only: denied, Guard: onlyBackend{allowed}}); e != allowed {
		t.Errorf("got %v, %v; want the endpoint that policy allows", e, err)
	}
}
