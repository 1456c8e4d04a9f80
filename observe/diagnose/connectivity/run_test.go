package connectivity

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/scope"
	"causeway/observe/api"
	"causeway/observe/diagnose/connectivity/probe"
)

// fake is a cluster whose probes fail as a test decides. By default all have the
// same pod IPs, and reach each other by alias.
type fake struct {
	name     string
	mesh     []*fake
	ipv4Only bool
	dnsDown  bool
	// offset makes its pod IPs unique. Peers have then switched to those.
	offset int
	// unpeered and unknown name a cluster that is no peer, or whose pods are
	// missing from the address table.
	unpeered, unknown string
	scope             scope.Scope // of all its peers
	fails             func(f *fake, p probe.Probe) bool
	deploy            func(context.Context) error

	// rollout is how long its nodes take to enforce a policy.
	rollout time.Duration

	restricted, finished bool
	enforcedAt           time.Time
}

func (f *fake) ips(pod int) []netip.Addr {
	pod += f.offset
	ips := []netip.Addr{netip.MustParseAddr(fmt.Sprint("10.244.0.", pod+1)), netip.MustParseAddr(fmt.Sprint("fd00::", pod+1))}
	if f.ipv4Only {
		return ips[:1]
	}
	return ips
}

func (f *fake) Status(context.Context) (*api.Status, error) {
	s := &api.Status{Cluster: f.name}
	for i, other := range f.mesh {
		if other != f && other.name != f.unpeered && other.unpeered != f.name {
			peer := api.Peer{Name: other.name, State: "connected", Scope: f.scope}
			if other.offset == 0 {
				peer.Aliases = other.aliases(i)
			}
			s.Peers = append(s.Peers, peer)
		}
	}
	return s, nil
}

// aliases returns one for each pod IP of the mesh's cluster i.
func (f *fake) aliases(i int) (all identity.Aliases) {
	for _, real := range append(f.ips(0), f.ips(1)...) {
		bytes := real.AsSlice()
		bytes[1] = byte(100 + i)
		alias, _ := netip.AddrFromSlice(bytes)
		bits := real.BitLen()
		all = append(all, identity.Alias{Real: netip.PrefixFrom(real, bits), Local: netip.PrefixFrom(alias, bits)})
	}
	return all
}

func (f *fake) Addresses(context.Context) (rows []api.Address, _ error) {
	for i, other := range f.mesh {
		if other.name == f.unknown {
			continue
		}
		for _, a := range other.aliases(i) {
			rows = append(rows, api.Address{Cluster: other.name, Prefix: a.Local, Real: a.Real})
			if other.offset != 0 {
				rows = append(rows, api.Address{Cluster: other.name, Prefix: a.Real})
			}
		}
	}
	return rows, nil
}

func (f *fake) Deploy(ctx context.Context, plan Plan) (Deployment, error) {
	d := Deployment{MCS: true, ClusterIPs: map[string][]netip.Addr{}}
	for i := range d.Pods {
		d.Pods[i] = Pod{Name: fmt.Sprint(f.name, i), Node: fmt.Sprint("node", i), IPs: f.ips(i)}
	}
	for _, s := range plan.Services {
		d.ClusterIPs[s.Name] = f.ips(50)
	}
	if f.deploy != nil {
		return d, f.deploy(ctx)
	}
	return d, nil
}

func (f *fake) Restrict(context.Context) error {
	f.restricted = true
	f.enforcedAt = time.Now().Add(f.rollout)
	return nil
}

func (f *fake) PolicyStatus(context.Context) (s api.PolicyStatus, _ error) {
	if !f.restricted {
		return s, nil
	}

	p := api.Policy{Namespace: "test", Name: PolicyName, Pending: time.Now().Before(f.enforcedAt)}
	if p.Pending {
		s.Waiting = []string{"node1"}
	}
	s.Policies = []api.Policy{p}
	return s, nil
}

func (f *fake) Probe(_ context.Context, _ string, b probe.Batch) (results []probe.Result, _ error) {
	for _, p := range b.Probes {
		if ip := p.Address.Addr(); slices.Contains(f.ips(0), ip) || slices.Contains(f.ips(1), ip) {
			return nil, fmt.Errorf("a probe to the real address %s, which is a local pod's", ip)
		}
		var r probe.Result
		if f.fails != nil && f.fails(f, p) {
			r.Error = "injected"
			r.Inconclusive = f.dnsDown
		}
		results = append(results, r)
	}
	return results, nil
}

func (f *fake) Finish(ctx context.Context) ([]string, error) {
	f.finished = ctx.Err() == nil
	return nil, nil
}

func runMesh(ctx context.Context, skip []string, mesh ...*fake) (Report, error) {
	cfg := Config{Namespace: "test", Skip: skip, RetryTimeout: time.Minute, Progress: func(string) {}, Result: func(Result) {}}
	for _, f := range mesh {
		f.mesh = mesh
		cfg.Clusters = append(cfg.Clusters, Cluster{Context: "ctx-" + f.name, Agent: f, Probes: f})
	}
	return Run(ctx, cfg)
}

func failing(kind probe.Kind) func(*fake, probe.Probe) bool {
	return func(_ *fake, p probe.Probe) bool { return p.Kind == kind }
}

func TestPolicyChecksWaitForEnforcement(t *testing.T) {
	admitted := func(f *fake, p probe.Probe) bool { return p.Kind == probe.Denied && time.Now().Before(f.enforcedAt) }
	for name, tt := range map[string]struct {
		rollout time.Duration
		fails   func(*fake, probe.Probe) bool
		detail  string
		atMost  time.Duration
	}{
		"slow nodes":                     {rollout: 3 * time.Minute, fails: admitted, atMost: 4 * time.Minute},
		"a stuck node without probe pod": {rollout: time.Hour, atMost: time.Second},
		"a stuck node": {
			rollout: time.Hour, fails: admitted, atMost: 5 * time.Minute,
			detail: "has not enforced the test's policy within 4m0s: node1",
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			began := time.Now()
			report, err := runMesh(t.Context(), nil,
				&fake{name: "east", rollout: tt.rollout, fails: tt.fails}, &fake{name: "west", rollout: tt.rollout, fails: tt.fails})
			if err != nil || report.OK != (tt.detail == "") || time.Since(began) > tt.atMost {
				t.Fatalf("%s: after %s: %v, %+v", name, time.Since(began), err, report)
			}
			for _, r := range report.Results {
				if r.Status == Failed && !strings.HasSuffix(r.Detail, tt.detail) {
					t.Errorf("%s: %+v", name, r)
				}
			}
		})
	}
}

func TestFailuresNameTheirCheck(t *testing.T) {
	dependents := "mtu service-l4 service-l7 dns-headless dns-clusterset policy-ingress policy-egress"
	for name, tt := range map[string]struct {
		east            fake
		skip            []string
		failed, skipped string
	}{
		"healthy":       {},
		"no tunnel":     {east: fake{fails: failing(probe.TCP)}, failed: "pod-to-pod", skipped: dependents},
		"unknown pods":  {east: fake{unknown: "west"}, failed: "pod-to-pod", skipped: dependents},
		"black hole":    {east: fake{fails: failing(probe.LargeUDP)}, failed: "mtu"},
		"no proxy":      {east: fake{fails: failing(probe.L7)}, failed: "service-l7"},
		"excluded":      {east: fake{fails: failing(probe.L7)}, skip: []string{ServiceL7}, skipped: "service-l7"},
		"no DNS":        {east: fake{fails: failing(probe.Lookup)}, failed: "dns dns-headless dns-clusterset"},
		"no clusterset": {east: fake{fails: failing(probe.Zone)}, skipped: "dns-clusterset"},
		"DNS refuses connections": {failed: "dns dns-headless dns-clusterset", east: fake{
			dnsDown: true, fails: func(_ *fake, p probe.Probe) bool { return p.Kind == probe.Zone || p.Kind == probe.Lookup },
		}},
		"not enforced": {east: fake{fails: failing(probe.Denied)}, failed: "policy-ingress policy-egress"},
		"denies all": {failed: "policy-ingress", east: fake{fails: func(f *fake, p probe.Probe) bool {
			return f.restricted && p.Kind == probe.TCP && p.Address.Port() == probe.IngressPort
		}}},
		"denied without the policy": {failed: "policy-egress", east: fake{fails: func(f *fake, p probe.Probe) bool {
			return !f.restricted && p.Address.Port() == probe.EgressPort
		}}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				tt.east.name = "east"
				report, err := runMesh(t.Context(), tt.skip, &tt.east, &fake{name: "west"})
				if err != nil || report.OK != (tt.failed == "") || len(report.Results) != 2+2*2*9 {
					t.Fatalf("%v: %+v", err, report)
				}
				got := map[Status][]string{}
				for _, r := range report.Results {
					if r.From == "east" && r.Family == IPv6 {
						got[r.Status] = append(got[r.Status], r.Check)
					}
					if r.Status == Failed && (r.From != "east" || r.Fix == "" || strings.Contains(r.Fix, "{")) {
						t.Errorf("%+v", r)
					}
					if r.Status == Failed && tt.east.dnsDown && !strings.Contains(r.Fix, "DNS in east is down") {
						t.Errorf("%s blames something other than the DNS outage: %s", r.Check, r.Fix)
					}
				}
				if strings.Join(got[Failed], " ") != tt.failed || strings.Join(got[Skipped], " ") != tt.skipped {
					t.Errorf("got %v", got)
				}
			})
		})
	}
}

func TestThreeClusters(t *testing.T) {
	report, err := runMesh(t.Context(), nil, &fake{name: "east"}, &fake{name: "west"}, &fake{name: "north", ipv4Only: true, unpeered: "west"})
	if err != nil || report.OK {
		t.Fatalf("%v: %+v", err, report)
	}
	var got []string
	for _, r := range report.Results {
		if r.Status != Passed {
			got = append(got, fmt.Sprintf("%s %s %s>%s%s", r.Status, r.Check, r.From, r.To, r.Family))
		}
	}
	want := []string{"failed peering west>north", "failed peering north>west", "skipped pod-to-pod east>northIPv6", "skipped pod-to-pod north>eastIPv6"}
	if !slices.Equal(got, want) || report.Count(Passed) != 4+6*9 {
		t.Errorf("got %q, and %d passed", got, report.Count(Passed))
	}
}

func TestInterruptedRunCleansUp(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	east := &fake{name: "east"}
	west := &fake{name: "west", deploy: func(ctx context.Context) error {
		interrupt()
		return ctx.Err()
	}}
	report, err := runMesh(ctx, nil, east, west)
	if !errors.Is(err, context.Canceled) || report.OK || report.Error == "" || !east.finished || !west.finished {
		t.Errorf("%v: %+v; finished: %t, %t", err, report, east.finished, west.finished)
	}
}

func TestOneClusterTwice(t *testing.T) {
	if _, err := runMesh(t.Context(), nil, &fake{name: "east"}, &fake{name: "east"}); err == nil || !strings.Contains(err.Error(), "both the cluster east") {
		t.Errorf("got %v", err)
	}
}

func TestPartialFailureNamesTheNodes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var mu sync.Mutex // Pods probe concurrently.
		var cut string    // the first server that is probed
		east := &fake{name: "east", fails: func(_ *fake, p probe.Probe) bool {
			mu.Lock()
			defer mu.Unlock()
			if p.Kind == probe.TCP && cut == "" {
				cut = p.Servers[0]
			}
			return len(p.Servers) == 1 && p.Servers[0] == cut
		}}
		report, _ := runMesh(t.Context(), nil, east, &fake{name: "west"})
		for _, r := range report.Results {
			if r.Check == PodToPod && r.From == "east" &&
				(r.Status != Failed || !strings.Contains(r.Fix, " to west/")) {
				t.Errorf("%+v", r)
			}
		}
	})
}

func TestAScopeSkipsTheTrafficChecks(t *testing.T) {
	east := &fake{name: "east", unknown: "west", scope: scope.Scope{Export: scope.None()}}
	report, err := runMesh(t.Context(), nil, east, &fake{name: "west"})
	if err != nil || !report.OK || report.Count(Passed) != 2 || report.Count(Skipped) != 2 {
		t.Errorf("%v: %+v", err, report)
	}
}

func TestPodsAreDialedAtTheirOwnIPs(t *testing.T) {
	onlyAliasesWork := func(_ *fake, p probe.Probe) bool { return strings.HasPrefix(p.Address.String(), "10.244.") }
	for want, mesh := range map[string][]*fake{
		"by alias IP (10.101.0.1 for 10.244.0.1)": {{name: "east"}, {name: "west"}},
		"by pod IP":            {{name: "east", offset: 10}, {name: "west", offset: 20}},
		"8 of 8 probes failed": {{name: "east", offset: 10, fails: onlyAliasesWork}, {name: "west", offset: 20}},
	} {
		report, err := runMesh(t.Context(), nil, mesh...)
		if err != nil || !slices.ContainsFunc(report.Results, func(r Result) bool {
			return r.Check == PodToPod && r.From == "east" && r.Family == IPv4 && strings.Contains(r.Detail, want)
		}) {
			t.Errorf("want %q, got %v: %+v", want, err, report)
		}
	}
}
