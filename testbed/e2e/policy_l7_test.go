package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"

	"github.com/miekg/dns"
)

// web responds with the client's address, over HTTP on port 8080 and HTTPS on 8443.
func (b policyBed) web(p *party) *party {
	b.webServers(p)
	return p
}

// webServers is web, and returns the servers.
func (b policyBed) webServers(p *party) (servers []*httptest.Server) {
	for _, port := range []uint16{8080, 8443} {
		s := &httptest.Server{Config: &http.Server{ErrorLog: log.New(io.Discard, "", 0), Protocols: new(http.Protocols), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			from, _, _ := net.SplitHostPort(r.RemoteAddr)
			fmt.Fprintf(w, "%s from %s%s%s", p.name, from, r.Header.Get("X-Forwarded-For"), body)
		})}}
		s.Config.Protocols.SetHTTP1(true)
		s.Config.Protocols.SetUnencryptedHTTP2(true)
		s.Listener, _ = b.listen(p, port)
		if port == 8080 {
			s.Start()
		} else {
			s.StartTLS()
		}
		b.Cleanup(func() { s.CloseClientConnections(); s.Close() })
		servers = append(servers, s)
	}
	return servers
}

// browser sends all requests to one address, over persistent connections.
func (b policyBed) browser(from *party, to netip.AddrPort, http2 bool) func(method, url, body string) string {
	transport := &http.Transport{
		DialContext:     func(context.Context, string, string) (net.Conn, error) { return from.dial("tcp", to, mayTake) },
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, Protocols: new(http.Protocols),
	}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	b.Cleanup(transport.CloseIdleConnections)
	return func(method, url, body string) string {
		request, err := http.NewRequest(method, url, strings.NewReader(body))
		b.must(err)
		answer, err := (&http.Client{Transport: transport, Timeout: mayTake}).Do(request)
		if err != nil {
			return err.Error()
		}
		defer answer.Body.Close()
		text, _ := io.ReadAll(answer.Body)
		return fmt.Sprint(answer.StatusCode, " ", strings.TrimSpace(string(text)))
	}
}

func (b policyBed) is(got, want string) {
	b.Helper()
	if got != want {
		b.Errorf("got %.200q, want %.200q", got, want)
	}
}

const deniedRequest = "403 denied by policy"

func TestPoliciesOfRequests(t *testing.T) {
	testenv.Merge(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	shop := b.web(b.party("east/default/shop", "node1", "sells=yes"))
	buyer := b.party("east/default/buyer", "node1")
	far := b.web(b.party("west/default/far", "node1", "sells=yes"))
	const rules = `toPorts: [{ports: [{port: "8080"}], rules: {http: [{method: GET, path: "/public/.*"}, {method: POST, host: 'sho+p'}]}}]`
	try := func(b policyBed, from, to *party) {
		large := strings.Repeat("x", 2<<20)
		for i, ends := range [][2]netip.Addr{{from.v4, to.v4}, {from.v6, to.v6}, {from.v4, to.v4}} {
			ask := b.browser(from, netip.AddrPortFrom(ends[1], 8080), i == 2)
			served := fmt.Sprintf("200 %s from %s", to.name, ends[0])
			b.is(ask("GET", "http://shop/public/a", ""), served)
			b.is(ask("GET", "http://shop/secret", ""), deniedRequest)
			b.is(ask("GET", "http://shop/public/%2e%2e/secret", ""), deniedRequest)
			b.is(ask("POST", "http://other/", ""), deniedRequest)
			b.is(ask("POST", "http://shop/", large), served+large)
		}
	}
	b.part("at ingress, and at both ends", func(b policyBed) {
		b.apply("east", ciliumAbout("shop", "ingress: [{"+rules+"}]"))
		try(b, buyer, shop)
		try(b, far, shop)
		b.apply("east", ciliumAbout("buyer", "egress: [{"+rules+"}]"))
		try(b, buyer, shop)
		try(b, buyer, far)
		b.waitPrinted("east/node1", "refused at ingress: spec.ingress[0] of CiliumNetworkPolicy default/shop allows only HTTP", "policy", "drops")
		b.waitPrinted("west/node1", "denied at east/node1", "policy", "explain", "far", "east/default/shop:8080", "--request", "GET /secret")
	})
	b.part("a connection follows the rules as they change", func(b policyBed) {
		ask := b.browser(far, netip.AddrPortFrom(shop.v4, 8080), false)
		becomes := func(status string) {
			b.eventually("status "+status, func() string { return strings.TrimPrefix(ask("GET", "http://shop/secret", "")[:3], status) })
		}
		becomes("200")
		b.apply("east", ciliumAbout("shop", "ingress: [{"+rules+"}]"))
		becomes("403")
		b.deleteAll()
		becomes("200")
	})
	b.part("nothing else is said at such a port", func(b policyBed) {
		b.apply("east", ciliumAbout("shop", "ingress: [{"+strings.Replace(rules, "8080", "7001", 1)+"}]"))
		conn, err := far.dial("tcp", netip.AddrPortFrom(shop.v4, 7001), mayTake)
		b.must(err)
		defer conn.Close()
		if echo(conn, 10, mayTake) == nil {
			b.Error("what is no HTTP gets through")
		}
	})
	b.part("server names", func(b policyBed) {
		b.apply("east", ciliumAbout("buyer", `egress: [{toPorts: [{ports: [{port: "8443"}], serverNames: ["*.good.example"]}]}]`))
		for _, to := range []*party{far, b.web(b.outsider("east"))} {
			ask := b.browser(buyer, netip.AddrPortFrom(to.v4, 8443), false)
			b.wantPrinted(ask("GET", "https://www.good.example/", ""), "200 "+to.name)
			b.wantPrinted(ask("GET", "https://www.bad.example/", ""), "unrecognized name")
			b.wantPrinted(ask("GET", "https://192.0.2.1/", ""), "unrecognized name")
		}
	})
	b.part("a service that is balanced at L7 is no way round", func(b policyBed) {
		service := &party{name: "service/sales", v4: addr(b.declare(l7Sales, "west", "east")[0])}
		b.waitPrinted("east/node1", "west/default/far", "policy", "explain", "buyer", "service/sales:80")
		b.apply("east", about("buyer", "egress: [{to: [{podSelector: {}}], ports: [{port: 80}]}]"))
		b.want(attempt{buyer, service, "80", false})
		b.waitPrinted("east/node1", "it allows port 80/TCP, and this is 8080/TCP", "policy", "explain", "buyer", "service/sales:80")
		b.apply("east", about("buyer", "egress: [{to: [{podSelector: {}}], ports: [{port: 8080}]}]"),
			ciliumAbout("shop", "ingress: [{fromEndpoints: [{matchLabels: {app: buyer}}], "+rules+"}]"))
		ask := b.browser(buyer, netip.AddrPortFrom(service.v4, 80), false)
		for range 20 {
			b.wantPrinted(ask("GET", "http://sales/public/", ""), "200 "+shop.name)
		}
		b.is(ask("GET", "http://sales/secret", ""), deniedRequest)
	})
}

const l7Sales = `{apiVersion: v1, kind: Service, metadata: {name: sales, annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}},
  spec: {selector: {sells: "yes"}, ports: [{port: 80, targetPort: 8080}]}}`

// nameServer resolves names by their first label.
func (b policyBed) nameServer(p *party, zone map[string]netip.Addr) {
	tcp, udp := b.listen(p, 53)
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		answer := new(dns.Msg).SetReply(query)
		name := query.Question[0].Name
		first, _, _ := strings.Cut(name, ".")
		answer.Answer = []dns.RR{
			&dns.CNAME{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET}, Target: "cdn.example."},
			&dns.A{Hdr: dns.RR_Header{Name: "cdn.example.", Rrtype: dns.TypeA, Class: dns.ClassINET}, A: zone[first].AsSlice()},
		}
		w.WriteMsg(answer)
	})
	for _, s := range []*dns.Server{{Listener: tcp, Handler: handler}, {PacketConn: udp, Handler: handler}} {
		go s.ActivateAndServe()
		b.Cleanup(func() { s.Shutdown() })
	}
}

// lookUp sends one query, and returns the response code or an error.
func (p *party) lookUp(network string, server netip.Addr, name string) (string, time.Duration) {
	conn, err := p.dial(network, netip.AddrPortFrom(server, 53), mayTake)
	if err != nil {
		return err.Error(), 0
	}
	defer conn.Close()
	answer, took, err := (&dns.Client{Timeout: mayTake}).ExchangeWithConn(new(dns.Msg).SetQuestion(name+".", dns.TypeA), &dns.Conn{Conn: conn})
	if err != nil {
		return err.Error(), 0
	}
	return dns.RcodeToString[answer.Rcode], took
}

func TestPoliciesOfNames(t *testing.T) {
	testenv.Merge(t, testenv.Policy)
	testenv.Measures(t)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	app := b.party("east/default/app", "node1")
	free := b.party("east/default/free", "node1")
	server := b.party("east/kube-system/dns", "node1")
	api := b.outsider("east")
	other := b.outsider("west")
	b.nameServer(server, map[string]netip.Addr{"api": api.v4, "other": other.v4, "pod": free.v4})
	answers := func(network string, at netip.Addr, name, want string) {
		t.Helper()
		got, _ := app.lookUp(network, at, name)
		b.is(got, want)
	}
	b.apply("east", ciliumAbout("app", `egress: [{toFQDNs: [{matchName: api.good.example}, {matchPattern: "pod.*.example"}], toPorts: [{ports: [{port: "7001"}]}]},
		{toEndpoints: [{matchLabels: {"k8s:io.kubernetes.pod.namespace": kube-system}}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "**.good.example"}]}}]}]`))
	answers("udp", server.v4, "api.bad.example", "REFUSED")
	answers("tcp", server.v6, "api.bad.example", "REFUSED")
	answers("udp", server.v6, "other.good.example", "NOERROR")
	answers("udp", server.v4, "pod.good.example", "NOERROR")
	b.happen(attempt{app, api, "7001", false}, attempt{app, other, "7001", false}, attempt{app, free, "7001", false})
	answers("tcp", server.v4, "api.GOOD.example", "NOERROR")
	b.happen(attempt{app, api, "7001", true}, attempt{app, api, "7002", false})
	b.waitPrinted("east/node1", "spec.egress[0] of CiliumNetworkPolicy default/app allows it", "policy", "explain", "app", "api.good.example:7001")

	promiseDNSLatency(t, app, free, server.v4)

	ctx, stop := context.WithCancel(t.Context())
	var asking sync.WaitGroup
	asking.Go(func() {
		for wait.SleepErr(ctx, 20*time.Millisecond) == nil {
			asking.Go(func() { answers("udp", server.v4, "api.good.example", "NOERROR") })
		}
	})
	defer asking.Wait()
	defer stop()
	for range 5 {
		b.kill(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"})
		b.start(testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"})
	}
	b.await("east")
	b.command("east/node1", "clustermesh", "l7", "upgrade")
	b.happen(attempt{app, api, "7001", true}, attempt{app, other, "7001", false})

	b.apply("east", written("ClusterNetworkPolicy", "names", `tier: Admin, priority: 1, subject: {pods: {podSelector: {matchLabels: {app: free}}}},
		egress: [{action: Accept, to: [{domainNames: ["*.good.example"]}, {namespaces: {}}]}, {action: Deny, to: [{networks: [0.0.0.0/0]}]}]`))
	free.lookUp("udp", server.v4, "other.deep.good.example")
	b.happen(attempt{free, other, "7001", true}, attempt{free, api, "7001", false})
}

// promiseDNSLatency compares the queries of a pod with DNS rules and one without.
// They alternate, so that background load affects both.
func promiseDNSLatency(t *testing.T, proxied, free *party, server netip.Addr) {
	samples := 200
	if measurePromises {
		samples = 10_000 // The p99 then rests on 100 samples.
	}
	query := func(p *party) time.Duration {
		code, took := p.lookUp("udp", server, "api.good.example")
		if code != "NOERROR" {
			t.Fatalf("a query from %s failed: %s", p.name, code)
		}
		return took
	}
	var through, direct []time.Duration
	for range samples {
		through, direct = append(through, query(proxied)), append(direct, query(free))
	}
	added := p99(through) - p99(direct) // sorts both
	t.Logf("DNS latency, median and p99: %v and %v through the proxy, %v and %v direct",
		through[samples/2], p99(through), direct[samples/2], p99(direct))
	promiseRecorded(t, "latency in ms that the proxy adds to a DNS query, p99", 1000*added.Seconds(),
		benchgate.Gate{Recorded: 0.6, Target: 0.5, Tolerance: 1, LowerIsBetter: true})
}

func p99(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)*99/100-1]
}
