// This package is not a stable API.
package suggest

import (
	"bytes"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/policy"
)

var update = flag.Bool("update", false, "rewrite the files in testdata")

var (
	cart, db, frontend = pod("east/shop/cart"), pod("east/shop/db"), pod("east/web/frontend")
	kubeDNS            = pod("east/kube-system/coredns", "k8s-app=kube-dns")
	gateway            = onNode(identity.Ingress, "node2", "10.0.2.2")
)

// Package k8s/install checks the files against the CRDs, with an API server.
func TestEveryKindOfPeer(t *testing.T) {
	calls := []call{
		{from: frontend, to: cart, port: "8080/TCP", via: "shop/cart"},
		{from: pod("west/web/frontend"), to: cart, port: "8080/TCP"},
		{from: gateway, to: cart, port: "8080/TCP"},
		{from: onNode(identity.Host, "node1", "192.0.2.1"), to: cart, port: "8081/TCP"},
		{from: onNode(identity.RemoteNode, "node2", "192.0.2.2"), to: cart, port: "9090/TCP"},
		{from: world("2001:db8::7"), to: cart, port: "8443/TCP"},
		{from: onNode(identity.World, "node2", "10.0.2.1"), to: cart, port: "8444/TCP"},
		{from: cart, to: db, port: "5432/TCP", via: "shop/db"},
		{from: cart, to: kubeDNS, port: "53/UDP", via: "kube-system/kube-dns"},
		{from: cart, to: world("203.0.113.5", "api.example.com"), port: "443/TCP"},
		{from: cart, to: world("2001:db8::5", "api.example.com"), port: "443/TCP"},
		{from: cart, to: world("198.51.100.1"), port: "514/UDP", outcome: oneWay},
		{from: cart, to: world(apiAddress.String()), port: "6443/TCP", via: "default/kubernetes"},
		{from: cart, to: onNode(identity.Host, "node1", "192.0.2.1"), port: "4317/TCP"},
		{from: cart, to: gateway, port: "80/TCP"},
	}
	for port := range maxCiliumPorts + 1 {
		calls = append(calls, call{from: db, to: pod("west/shop/db"), port: fmt.Sprint(7000+port, "/SCTP")})
	}
	ping := call{from: frontend, to: db, port: "8/ICMPv4"}
	ping6 := call{from: db, to: world("2001:db8::9"), port: "128/ICMPv6"}
	scan := call{from: pod("west/ops/scanner"), to: db, port: "5432/TCP", outcome: deniedAtDestination}
	for _, kind := range bothKinds {
		s := suggestFor(t, Options{Kind: kind}, recordsOf(append(calls, ping, ping6, scan)...)...)
		s.want(true, calls...)
		s.want(true, call{from: cart, to: kubeDNS, port: "53/TCP"})
		s.want(kind == policy.KindCilium, ping, ping6,
			call{from: cart, to: world("203.0.113.6", "api.example.com"), port: "443/TCP"})
		s.want(false, scan, call{from: pod("north/web/frontend"), to: cart, port: "8080/TCP"},
			call{from: cart, to: world("203.0.113.6", "other.example.com"), port: "443/TCP"})
		s.wantWarning("not allowed: west/ops/app=scanner -> east/shop/app=db on 5432/TCP: denied by a policy")
		s.wantWarning("8444/TCP", "hides some clients' addresses")
		if kind == policy.KindNetworkPolicy {
			s.wantWarning("not allowed:", "ICMPv4 type 8", "cannot allow ICMP")
			s.wantWarning("cannot match DNS names", "api.example.com")
			s.wantWarning("kube-apiserver", "only the observed addresses")
			s.wantWarning("8444/TCP", "including all pods")
		} else if by := s.decide(policy.Egress, calls[8]).By; by[0].L7 == nil ||
			!by[0].L7.Allows(&policy.Said{Query: "a.b."}) {
			t.Errorf("the FQDN rule has no DNS rule:\n%s", s.YAML)
		}

		file := "testdata/" + strings.ToLower(kind) + ".yaml"
		if *update {
			_ = os.WriteFile(file, s.YAML, 0o644) // The comparison reports a failure.
		}
		if want, err := os.ReadFile(file); err != nil || !bytes.Equal(s.YAML, want) {
			t.Errorf("%s differs (%v); run the test with -update and review it:\n%s", file, err, s.YAML)
		}
	}
}

func TestFailedTrafficIsReportedAndNotAllowed(t *testing.T) {
	denials := []call{
		{from: frontend, to: cart, port: "22/TCP", outcome: deniedAtDestination},
		{from: cart, to: db, port: "8125/UDP", outcome: deniedAtDestination},
		{from: cart, to: world("198.51.100.2"), port: "443/TCP", outcome: deniedAtSource},
	}
	failures := []call{
		{from: frontend, to: cart, port: "80/TCP", outcome: isRefused},
		{from: cart, to: world("198.51.100.3"), port: "25/TCP", outcome: timesOut},
	}
	working := call{from: cart, to: world("198.51.100.1"), port: "443/TCP"}
	records := recordsOf(slices.Concat(denials, failures, []call{working})...)
	inBothFormats(t, Options{}, records, func(s suggested) {
		s.want(true, working)
		s.want(false, slices.Concat(denials, failures)...)
		s.wantWarning("not allowed:", "22/TCP: denied by a policy")
		s.wantWarning("not allowed:", "8125/UDP: denied by a policy")
		s.wantWarning("not allowed:", "world (198.51.100.2) on 443/TCP")
		s.wantWarning("not allowed:", "80/TCP: refused")
		s.wantWarning("not allowed:", "world (198.51.100.3) on 25/TCP: no reply")
	})
	s := suggestFor(t, Options{AllowDenied: true}, records...)
	s.want(true, denials...)
	s.want(false, failures...)
	s = suggestFor(t, Options{AllowFailed: true}, records...)
	s.want(false, denials...)
	s.want(true, failures...)
}

// change returns records after edit has changed each.
func change(records []*flow.Record, edit func(*flow.Record)) []*flow.Record {
	for _, r := range records {
		edit(r)
	}
	return records
}

func request(c call, at flow.Direction, q flow.Request) *flow.Record {
	r := c.record(at)
	r.Kind = flow.KindRequest
	r.Request = &q
	if q.Local == "denied by policy" {
		r.Verdict = flow.Dropped
	}
	return r
}

func redirected(r *flow.Record) { r.Verdict = flow.Redirected }

func TestL7ServiceHasItsBackendsPorts(t *testing.T) {
	ok := call{from: cart, to: pod("west/bank/pay"), port: "8080/TCP", via: "bank/pay"}
	unreachable := call{from: cart, to: pod("west/risk/score"), port: "8080/TCP", via: "risk/score"}
	records := append(change(recordsOf(
		call{from: cart, to: service("bank", "pay"), port: "80/TCP", via: "bank/pay"},
		call{from: cart, to: service("risk", "score"), port: "80/TCP", via: "risk/score"},
	), redirected),
		request(ok, flow.Egress, flow.Request{Status: 500}),
		request(unreachable, flow.Egress, flow.Request{Status: 503, Local: "connect timeout"}))
	inBothFormats(t, Options{}, records, func(s suggested) {
		s.want(true, ok)
		s.want(false, unreachable, call{from: cart, to: ok.to, port: "80/TCP"})
		s.wantWarning("not allowed:", "Service risk/score", "no backend is known to have accepted it")
		s.wantNoText("toServices", "Service bank/pay")
	})
}

func TestGatewayRequestsComeFromTheGateway(t *testing.T) {
	backendLeg := call{from: gateway, to: cart, port: "8080/TCP"}
	external := call{from: world("198.51.100.1"), to: cart, port: "8080/TCP"}
	internal := call{from: db, to: cart, port: "8080/TCP"}
	q := flow.Request{Status: 200, Parent: "Gateway/infra/edge"}
	requests := []*flow.Record{request(external, flow.Ingress, q), request(internal, flow.Ingress, q)}
	check := func(s suggested) {
		s.want(true, backendLeg)
		s.want(false, external, internal)
	}
	check(suggestFor(t, Options{}, requests...))
	inBothFormats(t, Options{}, append(requests, backendLeg.records()...), check)
}

func TestExistingL7Rules(t *testing.T) {
	partly := call{from: frontend, to: cart, port: "8080/TCP"}
	never := call{from: pod("east/ops/scanner"), to: cart, port: "8080/TCP"}
	forbidden := flow.Request{Status: 403, Local: "denied by policy"}
	records := append(change(recordsOf(partly, never), func(r *flow.Record) {
		if r.Direction == flow.Ingress {
			redirected(r)
		}
	}), request(partly, flow.Ingress, flow.Request{Status: 200}), request(partly, flow.Ingress, forbidden),
		request(never, flow.Ingress, forbidden))
	inBothFormats(t, Options{}, records, func(s suggested) {
		s.want(true, partly)
		s.want(false, never)
		s.wantWarning("app=frontend", "overrides the L7 rules")
		s.wantWarning("app=frontend", "some of it was denied")
	})
}

// In chained mode, the client's node sees the cluster IP.
func TestServicesOfKubeProxy(t *testing.T) {
	clusterIP := func(ip string) (flow.End, netip.Addr) { return world(ip), netip.MustParseAddr(ip) }
	dns, dnsIP := clusterIP("10.96.0.10")
	api, _ := clusterIP("10.96.0.1")
	api.Who = &flow.Who{Cluster: "east", Namespace: "default", Workload: "kubernetes.svc", WorkloadKind: flow.ClusterIPKind}
	backendOnly := slices.DeleteFunc(recordsOf(call{from: cart, to: kubeDNS, port: "53/UDP"}),
		func(r *flow.Record) bool { return r.Direction == flow.Egress })
	records := append(backendOnly, recordsOf(call{from: cart, to: dns, port: "53/UDP"},
		call{from: cart, to: api, port: "443/TCP"}, call{from: cart, to: service("shop", "db"), port: "80/TCP"})...)
	o := Options{ClusterIPs: map[netip.Addr]lb.Name{dnsIP: {Namespace: "kube-system", Name: "kube-dns"}}}
	s := suggestFor(t, o, records...)
	s.want(true, call{from: cart, to: kubeDNS, port: "53/UDP"}, call{from: cart, to: db, port: "5432/TCP"},
		call{from: cart, to: world(apiAddress.String()), port: "6443/TCP"})
	s.wantWarning("Service shop/db", "allows all ports")
	s.wantNoText("10.96.", "serviceName: kube-dns")

	o.Kind = policy.KindNetworkPolicy
	suggestFor(t, o, records...).wantWarning("not allowed:", "Service shop/db", "cannot select a Service")
}

func TestRedactedFlowsAreRejected(t *testing.T) {
	c := New(Options{Namespace: "shop", Cluster: "east"})
	hidden := flow.End{Who: &flow.Who{Cluster: "east", Workload: "other namespaces"}}
	for _, r := range recordsOf(call{from: cart, to: db, port: "5432/TCP"}, call{from: cart, to: hidden, port: "53/UDP"}) {
		c.Add(flow.Item{Record: r})
	}
	if s, err := c.Suggest(); err == nil || !strings.Contains(err.Error(), "all namespaces") {
		t.Errorf("got %v, and policies without DNS:\n%s", err, s.YAML)
	}
}

func TestRepliesGetNoRules(t *testing.T) {
	query := call{from: cart, to: db, port: "5000/UDP"}
	grpc := call{from: cart, to: db, port: "50051/TCP"}
	late := change(recordsOf(call{from: db, to: cart, port: "41000/UDP", outcome: oneWay}),
		func(r *flow.Record) { r.Source.Port = 5000 })
	midstream := func(c call, from uint16, flags, replyFlags uint8) *flow.Record {
		r := c.record(flow.Ingress)
		r.Event = flow.Updated
		r.Source.Port = from
		r.Flags = flags
		r.ReplyFlags = replyFlags
		r.Total = flow.Counts{Packets: 1, ReplyPackets: 1}
		return r
	}
	old := call{from: frontend, to: db, port: "5432/TCP"}
	stray := call{from: frontend, to: db, port: "22/TCP"}
	s := suggestFor(t, Options{}, slices.Concat(recordsOf(query, grpc, call{from: db, to: cart, port: "3/ICMPv4"}), late,
		[]*flow.Record{
			midstream(call{from: db, to: cart, port: "42000/TCP"}, 50051, ack, ack),
			midstream(old, 40000, ack, ack), midstream(stray, 40000, ack, rst),
		})...)
	s.want(true, query, grpc, old)
	s.want(false, stray)
	s.wantNoText("41000", "42000", "icmps")
}

func TestNodesAreRelativeToThePod(t *testing.T) {
	// The destination's node calls itself the host.
	r := call{from: cart, to: onNode(identity.Host, "node2", "192.0.2.2"), port: "9100/TCP"}.record(flow.Ingress)
	r.Event = flow.Established
	r.Flags = syn
	r.ReplyFlags = syn | ack
	inBothFormats(t, Options{}, []*flow.Record{r}, func(s suggested) {
		s.want(true, call{from: cart, to: onNode(identity.RemoteNode, "node2", "192.0.2.2"), port: "9100/TCP"})
		s.want(false, call{from: cart, to: onNode(identity.Host, "node1", "192.0.2.1"), port: "9100/TCP"})
	})
}

func TestSelectors(t *testing.T) {
	for name, c := range map[string]struct {
		clients []flow.End
		want    []string
		warning string
	}{
		"only the name": {
			clients: []flow.End{pod("east/web/a", "app=a", "deployed-by=anna", "helm.sh/chart=a-1", "version=v1")},
			want:    []string{"app=a"},
		},
		"more where workloads share it": {
			clients: []flow.End{pod("east/web/a", "app=x", "role=a", "run=one"), pod("east/web/a", "app=x", "role=a", "run=two"),
				pod("east/web/b", "app=x", "role=b", "release=3f9a2c1")},
			want: []string{"app=x,role=a", "app=x,role=b"},
		},
		"no name": {
			clients: []flow.End{pod("east/web/a", "team=a", "job-name=a-1", "batch.kubernetes.io/controller-uid=u",
				"statefulset.kubernetes.io/pod-name=a-0", "apps.kubernetes.io/pod-index=0", "rollouts-pod-template-hash=x",
				"topology.kubernetes.io/zone=z", "port.causeway.io/web=TCP-80", policy.ClusterLabel+"=west")},
			want: []string{"team=a"},
		},
		"only a service account": {
			clients: []flow.End{pod("east/web/a", "job-name=a-1", policy.ServiceAccountLabel+"=backup")},
			want:    []string{policy.ServiceAccountLabel + "=backup"},
		},
		"no stable label": {
			clients: []flow.End{pod("east/web/a", "job-name=a-1")}, want: []string{""}, warning: "selects their whole namespace",
		},
		"a subset of another's": {
			clients: []flow.End{pod("east/web/a", "app=x"), pod("east/web/b", "app=x", "track=canary")},
			want:    []string{"app=x", "app=x,track=canary"}, warning: "east/web/app=x also selects east/web/app=x,track=canary",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var calls []call
			for _, client := range c.clients {
				calls = append(calls, call{from: client, to: cart, port: "80/TCP"})
			}
			s := suggestFor(t, Options{}, recordsOf(calls...)...)
			s.want(true, calls...)
			var got []string
			for peer := range s.policies[0].Peers() {
				got = append(got, slices.DeleteFunc(peer.Pods, func(r policy.Requirement) bool {
					return r.Key == identity.NamespaceLabel || r.String() == policy.ClusterLabel+"=east"
				}).String())
			}
			if !slices.Equal(got, c.want) || len(s.Warnings) > 0 != (c.warning != "") {
				t.Errorf("got %q, want %q:\n%s", got, c.want, s.YAML)
			}
			if c.warning != "" {
				s.wantWarning(c.warning)
			}
		})
	}
}

func TestPolicyNamesAreValidAndUnique(t *testing.T) {
	var calls []call
	long := strings.Repeat("a", 60)
	for i, labels := range [][]string{{"app=A.b"}, {"app=a_b"}, {"k8s-app=a-b"}, {"app=" + long, "tier=x"},
		{"app=" + long, "tier=y"}} {
		calls = append(calls, call{from: frontend, to: pod(fmt.Sprint("east/shop/w", i), labels...), port: "80/TCP"})
	}
	if s := suggestFor(t, Options{}, recordsOf(calls...)...); len(s.policies) != len(calls) {
		t.Errorf("want %d policies:\n%s", len(calls), s.YAML)
	}
}

func TestObservedNamesStayText(t *testing.T) {
	const text = "x\n---\nkind: Evil\u2028\u0085\x1b[2J\xff"
	owner := pod("east/shop/cart")
	badLabel := pod("east/web/a", "app="+text)
	owner.Workload = text
	drop := call{from: owner, to: service(text, text), port: "80/TCP"}.record(flow.Egress)
	drop.Kind = flow.KindDrop
	drop.Verdict = flow.Dropped
	drop.Reason = text
	external := call{from: owner, to: world("203.0.113.5", text, "*.example.com", "*"), port: "443/TCP"}
	records := append(recordsOf(external, call{from: badLabel, to: owner, port: "80/TCP"},
		call{from: owner, to: service("shop", text), port: "80/TCP"}), drop)
	for _, kind := range bothKinds {
		s := suggestFor(t, Options{Kind: kind}, records...)
		s.want(true, external)
		s.want(false, call{from: owner, to: world("203.0.113.6", "www.example.com"), port: "443/TCP"})
		s.wantWarning("not allowed: an unidentified pod")
		s.wantWarning(`dropped: x\n---\nkind: Evil\u2028\u0085\x1b[2J`)
		if len(s.policies) != 1 || bytes.ContainsFunc(s.YAML, func(r rune) bool { return r > '~' || (r < ' ' && r != '\n') }) {
			t.Errorf("%q", s.YAML)
		}
	}
}

func TestFQDNRuleWithoutObservedQueries(t *testing.T) {
	s := suggestFor(t, Options{}, recordsOf(call{from: cart, to: world("203.0.113.5", "api.example.com"),
		port: "443/TCP"})...)
	s.want(true, call{from: cart, to: kubeDNS, port: "53/UDP"})
	s.wantWarning("assumes the server east/kube-system/k8s-app=kube-dns")
}

func TestDirectionAndAudit(t *testing.T) {
	for _, kind := range bothKinds {
		o := Options{Kind: kind, Directions: []policy.Direction{policy.Ingress}, Audit: true}
		s := suggestFor(t, o, recordsOf(call{from: db, to: cart, port: "80/TCP"})...)
		s.want(true, call{from: cart, to: frontend, port: "22/TCP"})
		s.want(false, call{from: db, to: cart, port: "22/TCP"}, call{from: frontend, to: db, port: "80/TCP"})
		if !s.policies[0].Audit {
			t.Errorf("not in audit mode:\n%s", s.YAML)
		}
	}
}

func TestIncompleteRecords(t *testing.T) {
	unlabeled := pod("east/shop/new")
	verdictOnly := call{from: frontend, to: cart, port: "80/TCP"}
	unlabeled.Labels = nil
	records := recordsOf(call{from: unlabeled, to: kubeDNS, port: "53/UDP"})
	c := New(Options{Namespace: "shop", Kind: policy.KindCilium})
	c.Add(flow.Item{Record: records[0]})
	if s, err := c.Suggest(); err == nil {
		t.Errorf("without any pod's labels:\n%s", s.YAML)
	}
	verdicts := slices.DeleteFunc(verdictOnly.records(), func(r *flow.Record) bool { return r.Kind != flow.KindPolicy })
	inBothFormats(t, Options{}, append(records, verdicts...), func(s suggested) {
		s.want(false, verdictOnly)
		s.wantWarning("not allowed:", "80/TCP: no reply")
		s.wantWarning("lack the labels of their pod")
	})
}

func TestMemoryIsBoundedByRules(t *testing.T) {
	c := New(Options{Namespace: "shop", Kind: policy.KindCilium})
	add := func(call call) {
		for _, r := range call.records() {
			c.Add(flow.Item{Record: r})
		}
	}
	for i := range 1000 {
		add(call{from: world(fmt.Sprintf("198.18.%d.%d", i/256, i%256)), to: cart, port: "443/TCP"})
		add(call{from: pod(fmt.Sprint("east/shop/job", i), "app=job", fmt.Sprint("job-name=job", i)), to: cart,
			port: "80/TCP"})
	}
	for key, e := range c.edges {
		if len(c.edges) != 2 || len(c.pods) != 2 || len(e.wanted)+len(e.tried)+len(e.sockets) > 100 {
			t.Fatalf("%d edges and %d sets of pods; %v has %+v", len(c.edges), len(c.pods), key, e)
		}
	}
	for port := range maxUnconfirmed + 100 {
		add(call{from: world("198.51.100.1"), to: cart, port: fmt.Sprint(1000+port, "/TCP"), outcome: deniedAtDestination})
	}
	add(call{from: frontend, to: cart, port: "80/TCP"})
	s, err := c.Suggest()
	if err != nil || len(c.edges) != maxUnconfirmed+3 || len(s.YAML) > 2000 {
		t.Fatalf("%d edges, error %v:\n%s", len(c.edges), err, s.YAML)
	}
	for _, want := range []string{"app: frontend", "- world", "more than 32 addresses", "some are not reported"} {
		if !bytes.Contains(s.YAML, []byte(want)) {
			t.Errorf("no %q in\n%s", want, s.YAML)
		}
	}
}

func TestPeriodAndGaps(t *testing.T) {
	c := New(Options{Namespace: "shop", Kind: policy.KindCilium, Until: began.Add(time.Hour)})
	c.Add(flow.Item{Nodes: []flow.NodeState{
		{Node: "east/node1", Complete: began.Add(-time.Hour)}, {Node: "east/node2", Complete: began.Add(30 * time.Second)},
		{Node: "east/node3", Error: "not responding"}, {Node: "north/", Error: "disconnected"},
	}})
	if _, err := c.Suggest(); err == nil || !strings.Contains(err.Error(), "no flows") ||
		!strings.Contains(err.Error(), "east/node3") {
		t.Errorf("without records: %v", err)
	}
	c.Add(flow.Item{Lost: &flow.Lost{Node: "east/node1", Count: 3}})
	c.Add(flow.Item{Lost: &flow.Lost{Node: "east/node2", Count: 4}})
	tooLate := change(recordsOf(call{from: frontend, to: db, port: "80/TCP"}),
		func(r *flow.Record) { r.Time = began.Add(2 * time.Hour) })
	for _, r := range append(recordsOf(call{from: frontend, to: cart, port: "80/TCP"}), tooLate...) {
		c.Add(flow.Item{Record: r})
	}
	s, err := c.Suggest()
	want := []string{
		"Suggested for namespace shop in cluster east, " +
			"from the flows of 2026-03-01T10:00:00Z to 2026-03-01T10:01:00Z (1m0s).",
		"flows of node east/node3 are missing: not responding", "flows of cluster north are missing: disconnected",
		"7 records were lost on east/node1, east/node2",
		"the flows are complete only since 2026-03-01T10:00:30Z, because node east/node2 lacks earlier records",
	}
	if got := append([]string{s.Summary}, s.Warnings...); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v", got, err)
	}

	// A peer's pod in the namespace is ambiguous only with the peer's own records.
	for _, at := range []flow.Direction{flow.Egress, flow.Ingress} {
		c.Add(flow.Item{Record: call{from: cart, to: pod("west/shop/db"), port: "80/TCP"}.record(at)})
		if _, err := c.Suggest(); (err != nil && strings.Contains(err.Error(), "east, west")) != (at == flow.Ingress) {
			t.Errorf("with the record of the %s: %v", at, err)
		}
	}
}
