package policy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"causeway/identity"
)

// modelRule is a rule of the oracle, which shares no code with the evaluator.
type modelRule struct {
	tier   Tier
	action Action
	labels map[string]string
	// clusters is nil if the rule names none.
	clusters []string
	// The rule is for the TCP ports from first to last, for the port "web", or for everything.
	first, last uint16
	web         bool
}

// modelCall is a connection between the subject, in east, and another pod.
type modelCall struct {
	cluster  string
	labels   map[string]string
	protocol Protocol
	port     uint16
	// web is the number of the server's named port.
	web uint16
}

func (r modelRule) hasLabelsAndPort(c modelCall) bool {
	for key, value := range r.labels {
		if c.labels[key] != value {
			return false
		}
	}
	if r.web {
		return c.protocol == TCP && c.port == c.web
	}
	return r.last == 0 || (c.protocol == TCP && r.first <= c.port && c.port <= r.last)
}

// oracle returns the verdict, and the rule that denies. rules are in the order of evaluation.
func oracle(rules []modelRule, isolated bool, c modelCall) (allowed bool, denial *modelRule) {
	// passed holds the tiers that the pod has left, and left those that it would have left in east.
	var passed, left [Baseline + 1]bool
	for i, r := range rules {
		if r.tier == Baseline && isolated {
			break
		}
		if passed[r.tier] || !r.hasLabelsAndPort(c) {
			continue
		}

		named := slices.Contains(r.clusters, c.cluster)
		applies := named || (r.clusters == nil && c.cluster == "east")
		switch {
		case r.action == Deny:
			if named || (r.clusters == nil && !left[r.tier]) {
				return false, &rules[i]
			}
		case applies && r.action == Allow:
			return true, nil
		case applies:
			passed[r.tier] = true
		case r.clusters == nil && r.tier != Network && !left[r.tier]:
			left[r.tier] = true
			if r.action == Allow {
				left = [Baseline + 1]bool{true, true, true}
			}
		}
	}
	return !isolated, nil
}

func randomModel(w *world) (rules []modelRule) {
	for range 2 + w.IntN(7) {
		r := modelRule{tier: pick(w, Admin, Admin, Network, Baseline), action: pick(w, Allow, Deny, Deny, Pass)}
		if r.tier == Network && r.action == Pass {
			r.action = Allow
		}
		r.clusters = pick(w, nil, nil, nil, nil, []string{"east"}, []string{"west"}, []string{"east", "west", "north"})

		r.labels = map[string]string{}
		for range w.IntN(3) {
			r.labels[pick(w, "app", "job-name", identity.NamespaceLabel, NamespaceLabels+"team")] = pick(w, "a", "b")
		}
		if r.action != Deny && r.clusters != nil {
			delete(r.labels, "job-name") // No rule can admit a peer's pod by an omitted label.
		}

		switch w.IntN(5) {
		case 0, 1:
			r.first = uint16(1 + w.IntN(4))
			r.last = r.first + uint16(w.IntN(3))
		case 2:
			r.web = true
		}
		rules = append(rules, r)
	}

	rank := func(r modelRule) int {
		if r.tier == Network && r.action == Allow {
			return 2*int(r.tier) + 1
		}
		return 2 * int(r.tier)
	}
	slices.SortStableFunc(rules, func(a, b modelRule) int { return rank(a) - rank(b) })
	return rules
}

// policiesOf makes a policy of each rule. Their priorities interleave the tiers.
func policiesOf(w *world, rules []modelRule, isolated bool, d Direction) []*Policy {
	all := []*Policy{{Tier: Network, Specs: []Spec{{Isolates: [2]bool{isolated, isolated}}}}}
	var priorities [Baseline + 1]int
	for _, r := range rules {
		rule := Rule{Direction: d, Action: r.action, Peers: []Peer{{Kind: Pod, Pods: Equals(r.labels)}}}
		if r.clusters != nil {
			rule.Peers[0].Pods = rule.Peers[0].Pods.And(Requirement{Key: ClusterLabel, Values: r.clusters})
		}
		if r.web {
			rule.Ports = []Port{{Protocol: TCP, Name: "web"}}
		} else if r.last != 0 {
			rule.Ports = []Port{{Protocol: TCP, First: r.first, Last: r.last}}
		}

		priorities[r.tier] += 1 + w.IntN(3)
		p := &Policy{Ref: Ref{Cluster: "east"}, Tier: r.tier, Priority: priorities[r.tier], Specs: []Spec{{Rules: []Rule{rule}}}}
		all = append(all, p.Resolve("east", nil))
	}
	return all
}

// webPorts has pods whose port "web" is 2 or 3.
type webPorts struct{ Receivers }

func (webPorts) PortValues(string) []string { return []string{"TCP-2", "TCP-3"} }

func (c modelCall) end() End {
	e := End{Kind: Pod, Cluster: c.cluster, Labels: maps.Clone(c.labels)}
	e.Namespace = map[string]string{"team": c.labels[NamespaceLabels+"team"]}
	delete(e.Labels, NamespaceLabels+"team")
	e.Labels[identity.PortLabels+"web"] = PortValue("TCP", int(c.web))
	return e
}

// withOmission returns the pod as one of the kinds of peers that omit labels publishes it.
func withOmission(w *world, e End) End {
	e.Labels = maps.Clone(e.Labels)
	switch w.IntN(3) {
	case 0:
		delete(e.Labels, "job-name")
		e.Labels[OmittedLabel] = ListOmitted([]string{"controller-uid", "job-name"})
	case 1:
		delete(e.Labels, "job-name")
		e.Omits = OmitsVolatile
	default:
		e.Namespace = nil
		e.Omits = OmitsNamespace
	}
	return e
}

func TestPeersNeverEscapeDenyRules(t *testing.T) {
	var widened, skipped int
	for seed := range uint64(1500) {
		w := &world{Rand: rand.New(rand.NewPCG(seed, 1))}
		rules := randomModel(w)
		isolated := w.IntN(6) == 0
		d := pick(w, Egress, Ingress)
		policies := policiesOf(w, rules, isolated, d)
		subject := End{Kind: Pod, Cluster: "east", Labels: map[string]string{identity.PortLabels + "web": "TCP-2"}}
		set := Compile(policies, &subject, webPorts{})
		entries, err := set.Entries()
		if err != nil {
			t.Fatal(err)
		}

		for range 30 {
			call := modelCall{
				cluster: pick(w, "east", "west", "west", "north"), labels: map[string]string{}, web: 2,
				protocol: pick(w, TCP, TCP, TCP, TCP, UDP, SCTP, ICMP, Protocol(w.IntN(256))), port: uint16(w.IntN(8)),
			}
			for _, key := range []string{"app", "job-name", identity.NamespaceLabel, NamespaceLabels + "team"} {
				call.labels[key] = pick(w, "a", "b")
			}
			if d == Egress {
				call.web = pick[uint16](w, 2, 3)
			}
			fail := func(format string, args ...any) {
				t.Helper()
				t.Fatalf("seed %d, %s, %+v under %+v: %s", seed, d, call, rules, fmt.Sprintf(format, args...))
			}
			allows := func(peer End) bool {
				c := &Connection{From: subject, To: peer, Protocol: call.protocol, Port: call.port}
				if d == Ingress {
					c.From = peer
					c.To = subject
				}
				peers := peersOf(set, &peer)
				verdict := Decide(policies, d, c)
				inKernel, _ := sumOf(entries, peers, d, c).outcome(false)
				inProxy := set.Judge(d, peers, c.Protocol, c.Port, false).Allowed
				if inKernel != verdict.Allowed || inProxy != verdict.Allowed {
					fail("the kernel allows %+v: %t, the proxy: %t; but %s", peer, inKernel, inProxy, verdict)
				}
				return verdict.Allowed
			}

			got := allows(call.end())
			want, denial := oracle(rules, isolated, call)
			if got != want {
				fail("allowed = %t, want %t", got, want)
			}
			if call.cluster == "east" {
				continue
			}

			// Only a rule that names the peer may treat its pod better than a local one.
			invited := slices.ContainsFunc(rules, func(r modelRule) bool {
				return r.action != Deny && slices.Contains(r.clusters, call.cluster)
			})
			twin := call
			twin.cluster = "east"
			if _, local := oracle(rules, isolated, twin); local != nil && local.clusters == nil && !invited {
				namesEast := func(r modelRule) bool { return r.action == Pass && r.clusters != nil }
				if got && !slices.ContainsFunc(rules, namesEast) {
					fail("it is allowed, but %+v denies a local pod with these labels", local)
				}
				widened++
			}
			if partial := withOmission(w, call.end()); allows(partial) && denial != nil && !invited {
				fail("%+v denies it, but not as %+v", denial, partial)
			}
			if got && slices.ContainsFunc(rules, func(r modelRule) bool {
				return r.action == Deny && r.clusters == nil && r.hasLabelsAndPort(call) && !invited
			}) {
				skipped++
			}
		}
	}
	if widened < 1000 || skipped < 200 {
		t.Errorf("that tests too little: %d pods of peers were denied, and %d skipped", widened, skipped)
	}
}

func TestOmittedLabels(t *testing.T) {
	job := map[string]string{OmittedLabel: ListOmitted([]string{"job-name"})}
	full := map[string]string{}
	for i := range identity.MaxLabels {
		full[fmt.Sprint(i)] = ""
	}

	for name, c := range map[string]struct {
		key    string
		pod    End
		denied bool
	}{
		"a listed label":         {"job-name", End{Labels: job, Omits: OmitsRevisions}, true},
		"a label not listed":     {"pod-template-hash", End{Labels: job, Omits: OmitsRevisions}, false},
		"no list":                {"job-name", End{Omits: OmitsRevisions}, false},
		"a revision label":       {"pod-template-hash", End{Omits: OmitsRevisions}, true},
		"a peer without lists":   {"job-name", End{Omits: OmitsVolatile}, true},
		"a published label":      {"job-name", End{Labels: map[string]string{"job-name": "b"}, Omits: OmitsVolatile}, false},
		"a stable label":         {"app", End{Omits: OmitsVolatile | OmitsNamespace}, false},
		"without Kubernetes":     {"job-name", End{}, false},
		"no room for an account": {ServiceAccountLabel, End{Labels: full}, true},
		"no account":             {ServiceAccountLabel, End{Omits: OmitsVolatile}, false},
	} {
		c.pod.Kind = Pod
		deny := Peer{Kind: Pod, Pods: Selector{Is(c.key, "a")}}.qualified("east", Deny)
		if got := NewIndex(map[ID]Peer{deny.id(): deny}).Of(&c.pod); (len(got) > 0) != c.denied {
			t.Errorf("%s: it matches %v, want denied = %t", name, got, c.denied)
		}
	}

	allButJobs := Peer{Kind: Pod, Pods: Selector{{Key: "job-name", Not: true}}}
	if allButJobs.Matches(&End{Kind: Pod, Labels: job}) || !allButJobs.Matches(&End{Kind: Pod, Omits: OmitsVolatile}) {
		t.Error("an allow rule must exclude exactly the pods that are known to have the label")
	}
}

func TestDenyRulesCoverOmittedPorts(t *testing.T) {
	pod := func(cluster string, labels int, port string) End {
		e := End{Kind: Pod, Cluster: cluster, Labels: map[string]string{}}
		if cluster != "east" {
			e.Omits = OmitsRevisions
		}
		if port != "" {
			e.Labels[identity.PortLabels+"web"] = port
		}
		for i := len(e.Labels); i < labels; i++ {
			e.Labels[fmt.Sprint(i)] = ""
		}
		return e
	}

	for _, peer := range []Peer{{Kind: Pod}, {Any: true}} {
		rule := Rule{Direction: Egress, Action: Deny, Peers: []Peer{peer}, Ports: []Port{{Protocol: TCP, Name: "web"}}}
		p := &Policy{Ref: Ref{Cluster: "east"}, Tier: Network, Specs: []Spec{{Rules: []Rule{rule}}}}
		policies := []*Policy{p.Resolve("east", nil)}
		client := pod("east", 1, "")
		set := Compile(policies, &client, webPorts{})

		for name, c := range map[string]struct {
			server   End
			protocol Protocol
			allowed  bool
		}{
			"a peer's pod without room": {pod("west", identity.MaxLabels, ""), TCP, false},
			"another protocol":          {pod("west", identity.MaxLabels, ""), UDP, true},
			"a published port":          {pod("west", identity.MaxLabels, "TCP-2"), TCP, true},
			"a peer's pod with room":    {pod("west", identity.MaxLabels-1, ""), TCP, true},
			"a local pod":               {pod("east", identity.MaxLabels, ""), TCP, true},
		} {
			decided := Decide(policies, Egress, &Connection{From: client, To: c.server, Protocol: c.protocol, Port: 80})
			compiled := set.Judge(Egress, peersOf(set, &c.server), c.protocol, 80, false)
			if decided.Allowed != c.allowed || compiled.Allowed != c.allowed {
				t.Errorf("%s: %s, and the set allows it: %t; want %t", name, decided, compiled.Allowed, c.allowed)
			}
		}
	}
}
