package flow

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/lb"
)

var epoch = time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)

func at(seconds float64) time.Time { return epoch.Add(time.Duration(seconds * float64(time.Second))) }

// endAt returns an end. The client is in east, and knows west's pods by alias IP.
func endAt(address string, n identity.Number, who *Who) End {
	a := netip.MustParseAddrPort(address)
	return End{IP: a.Addr(), Port: a.Port(), Identity: n, Who: who}
}

var (
	client = &Who{
		Cluster: "east", Node: "n1", Namespace: "default", Pod: "client-1", Workload: "client", WorkloadKind: "Job",
		Labels: map[string]string{"app": "client", "shard": "7"},
	}
	shop = &Who{
		Cluster: "west", Node: "n2", Namespace: "web", Pod: "shop-1", Workload: "shop", WorkloadKind: "Deployment",
		Labels: map[string]string{"app": "shop", "example.com/tier": "front"}, Real: netip.MustParseAddr("10.1.0.9"),
	}
	shopService = &Service{Name: lb.Name{Namespace: "web", Name: "shop"}}
)

// samples are named by their Sequence, as a letter.
func samples() []*Record {
	from := endAt("10.1.0.5:40000", 65800, client)
	to := endAt("240.2.0.9:8080", 131400, shop)
	outside := endAt("[2001:db8::1]:443", identity.World, &Who{Workload: "world", Names: []string{"api.example.com"}})
	tcp := func(r Record) *Record {
		r.Node = "east/n1"
		r.Protocol = "TCP"
		r.Direction = Egress
		r.Source = from
		r.Destination = to
		return &r
	}
	return []*Record{
		tcp(Record{Sequence: 'c', Time: at(1), Kind: KindConnection, Verdict: Forwarded, Service: shopService}),
		tcp(Record{Sequence: 'h', Time: at(2), Kind: KindRequest, Verdict: Forwarded, Service: shopService,
			Request: &Request{Protocol: "http/1.1", Method: "GET", Path: "/cart/1", Status: 404, TraceID: "4bf92f3577b34da6a3ce929d0e0e4736"}}),
		tcp(Record{Sequence: 'g', Time: at(3), Kind: KindRequest, Verdict: Forwarded,
			Request: &Request{Protocol: "grpc", Method: "POST", Path: "/shop.Cart/Add", Status: 503}}),
		{Sequence: 'p', Time: at(4), Node: "west/n2", Kind: KindPolicy, Verdict: Dropped, Direction: Ingress, Protocol: "TCP", Source: from, Destination: to,
			Reason: "denied by policy", Policies: []Policy{{Kind: "NetworkPolicy", Namespace: "web", Name: "lock"}}},
		{Sequence: 'd', Time: at(5), Node: "east/n1", Kind: KindDNS, Verdict: Audited, Direction: Egress, Protocol: "UDP", Source: from, Destination: outside,
			DNS: &DNS{Query: "api.example.com.", Type: "A"}},
		// As decoded from JSON, without Who.
		{Sequence: 'x', Time: at(6), Node: "east/n10", Kind: KindDrop, Verdict: Dropped, Protocol: "ICMPv6", Reason: "TTL expired"},
	}
}

func TestFilters(t *testing.T) {
	for filter, want := range map[string]string{
		`{}`:                               "chgpdx",
		`{"source":{"clusters":["east"]}}`: "chgpd",
		`{"destination":{"clusters":["east","wes"]}}`:                       "",
		`{"source":{"pods":["cli"]}}`:                                       "chgpd",
		`{"destination":{"pods":["shop"]}}`:                                 "",
		`{"destination":{"pods":["web/"]}}`:                                 "chgp",
		`{"destination":{"pods":["we/"]}}`:                                  "",
		`{"destination":{"pods":["/shop-"]}}`:                               "chgp",
		`{"destination":{"workloads":["shop"]}}`:                            "chgp",
		`{"destination":{"workloads":["deployment/"]}}`:                     "chgp",
		`{"destination":{"workloads":["Job/shop","sho"]}}`:                  "",
		`{"destination":{"labels":["k8s:app=shop"]}}`:                       "chgp",
		`{"destination":{"labels":["app!=shop"]}}`:                          "dx",
		`{"destination":{"labels":["!app"]}}`:                               "dx",
		`{"destination":{"labels":["app in (a, shop), example.com/tier"]}}`: "chgp",
		`{"destination":{"labels":["app,app notin (shop)"]}}`:               "",
		`{"destination":{"labels":["reserved:world"]}}`:                     "d",
		`{"destination":{"labels":["io.cilium.k8s.policy.cluster=west"]}}`:  "chgp",
		`{"source":{"labels":["shard>6,shard<8"]}}`:                         "chgpd",
		`{"destination":{"identities":[2]}}`:                                "d",
		`{"destination":{"ips":["240.2.0.9"]}}`:                             "chgp",
		`{"destination":{"ips":["10.1.0.0/24"]}}`:                           "chgp",
		`{"destination":{"ips":["::ffff:10.1.0.9"]}}`:                       "chgp",
		`{"destination":{"ips":["2001:db8::/32"]}}`:                         "d",
		`{"destination":{"ports":[443,80]}}`:                                "d",
		`{"destination":{"names":["*.Example.com."]}}`:                      "d",
		`{"destination":{"names":["example.com"]}}`:                         "",
		`{"services":["web/sh"]}`:                                           "ch",
		`{"services":["shop"]}`:                                             "",
		`{"kinds":["drop","dns"]}`:                                          "dx",
		`{"verdicts":["dropped"]}`:                                          "px",
		`{"verdicts":["dropped"],"directions":["ingress"]}`:                 "p",
		`{"protocols":["tcp"]}`:                                             "chgp",
		`{"protocols":["HTTP"]}`:                                            "hg",
		`{"protocols":["grpc","dns","icmp"]}`:                               "gdx",
		`{"nodes":["n1"]}`:                                                  "chgd",
		`{"nodes":["west/","e*/n1*0"]}`:                                     "px",
		`{"reasons":["ttl expired"]}`:                                       "x",
		`{"policies":["lock"]}`:                                             "p",
		`{"policies":["default/lock"]}`:                                     "",
		`{"statuses":["404"]}`:                                              "h",
		`{"statuses":["5+","41+"]}`:                                         "g",
		`{"methods":["get"]}`:                                               "h",
		`{"paths":["^/cart/\\d$"]}`:                                         "h",
		`{"queries":["com$"]}`:                                              "d",
		`{"traceIDs":["4BF92F3577B34DA6A3CE929D0E0E4736"]}`:                 "h",
	} {
		if got := selected(t, `{"include":[`+filter+`]}`); got != want {
			t.Errorf("%s selects %q, want %q", filter, got, want)
		}
	}
}

func TestQueries(t *testing.T) {
	for query, want := range map[string]string{
		`{"include":[{"kinds":["dns"]},{"statuses":["404"]}]}`:                  "hd",
		`{"include":[{"protocols":["tcp"]}],"exclude":[{"kinds":["request"]}]}`: "cp",
		`{"exclude":[{"kinds":["request"]},{"verdicts":["dropped"]}]}`:          "cd",
		`{"since":"2026-10-01T12:00:02Z","until":"2026-10-01T12:00:04Z"}`:       "hgp",
	} {
		if got := selected(t, query); got != want {
			t.Errorf("%s selects %q, want %q", query, got, want)
		}
	}
}

func selected(t *testing.T, query string) (names string) {
	t.Helper()
	q, err := ReadQuery(strings.NewReader(query))
	if err != nil {
		t.Fatalf("%s: %v", query, err)
	}
	m, _ := q.Compile()
	for _, r := range samples() {
		if m.Match(r) {
			names += string(rune(r.Sequence))
		}
	}
	return names
}

func invalidQueries() map[string]string {
	queries := map[string]string{
		``: "EOF", `{} {}`: "after the JSON", `{"cel":"true"}`: "unknown field", `{"scope":"all"}`: "scope",
		`{"first":1,"last":1}`: "first and last", `{"first":1,"follow":true}`: "first and follow",
		`{"since":"2026-10-02T00:00:00Z","until":"2026-10-01T00:00:00Z"}`: "before since",
		`{"exclude":[{}` + strings.Repeat(",{}", maxFilters) + `]}`:       "filters",
		`{}` + strings.Repeat(" ", MaxQuerySize):                          "larger than",
	}
	for filter, want := range map[string]string{
		`{"headers":["a"]}`: "unknown field", `{"source":{"uid":["a"]}}`: "unknown field",
		`{"kinds":["trace"]}`: "want one of", `{"verdicts":["DROPPED"]}`: "want one of", `{"protocols":["kafka"]}`: "want tcp",
		`{"statuses":["4xx"]}`: "want a status", `{"statuses":["600"]}`: "want a status", `{"methods":[""]}`: "characters",
		`{"paths":["("]}`: "HTTP path", `{"nodes":["a/b/c"]}`: "node", `{"services":["/"]}`: "NAMESPACE", `{"policies":["web/"]}`: "NAME",
		`{"source":{"ips":["10.0.0.300"]}}`: "CIDR", `{"source":{"ports":[65536]}}`: "65536", `{"source":{"names":["a b"]}}`: "wildcard",
		`{"source":{"labels":["a=b,"]}}`: "selector", `{"source":{"labels":["!a=b"]}}`: "selector", `{"source":{"labels":["a>b"]}}`: "integer",
		`{"paths":["` + strings.Repeat("a{1000}", 30) + `"]}`:        "too complex",
		`{"methods":["A"` + strings.Repeat(`,"A"`, maxValues) + `]}`: "filter values",
	} {
		queries[`{"include":[`+filter+`]}`] = want
	}
	return queries
}

func TestInvalidQueriesAreRejected(t *testing.T) {
	for query, want := range invalidQueries() {
		if _, err := ReadQuery(strings.NewReader(query)); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: %v, want an error with %q", query, err, want)
		}
	}
}

// A query that is accepted selects the same records after it was passed on.
func FuzzReadQuery(f *testing.F) {
	f.Add(`{"last":3,"include":[{"source":{"labels":["app in (a,client)"],"ips":["10.0.0.0/8"]},"paths":["^/c"]}],"exclude":[{"nodes":["w*/"]}]}`)
	for query := range invalidQueries() {
		f.Add(query)
	}
	f.Fuzz(func(t *testing.T, query string) {
		q, err := ReadQuery(strings.NewReader(query))
		if err != nil {
			if !errors.Is(err, ErrInvalid) {
				t.Fatal(err)
			}
			return
		}
		var again bytes.Buffer
		if err := json.NewEncoder(&again).Encode(q); err != nil || again.Len() > MaxQuerySize {
			t.Skip()
		}
		if got, want := selected(t, again.String()), selected(t, query); got != want {
			t.Errorf("%s selects %q, want %q", &again, got, want)
		}
	})
}
