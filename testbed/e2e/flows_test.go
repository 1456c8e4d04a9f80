package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
	"causeway/testbed"
)

// TestFlows runs the default tier's flow tests on one test-bed.
func TestFlows(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	b := newFlowBed(newPolicyBed(t, testbed.Options{}))
	b.part("healthy mesh", flowBed.recordsNoDropsOfItsOwn)
	b.part("connections", func(b flowBed) { b.recordsConnections(b.shop.at(80)) })
	b.part("requests", func(b flowBed) { b.recordsRequests(b.sales.at(80)) })
	b.part("no backend", flowBed.recordsMissingBackend)
	b.part("table", flowBed.countsRequestsInTheTable)
	b.part("denied connection", flowBed.recordsDeniedConnection)
	b.part("denied request", flowBed.recordsDeniedRequest)
	b.part("DNS", flowBed.recordsDNS)
	b.part("observe", flowBed.observeJoinsBothEnds)
	b.part("authenticated", flowBed.recordsAuthentication)
}

var nodeOfBackend = map[string]string{"east/default/near": "east/node2", "west/default/far": "west/node1"}

// The client's first requests may precede the Services' backends.
func (b flowBed) recordsNoDropsOfItsOwn() {
	b.since = time.Time{}
	for _, node := range []string{"east/node1", "east/node2", "west/node1", "west/node2"} {
		for _, r := range b.records(node, flow.Filter{Verdicts: []flow.Verdict{flow.Dropped}}) {
			if r.Source.Pod != "client" {
				b.Errorf("%s: %s", node, describeRecord(r))
			}
		}
	}
}

// recordsConnections returns the records of the client's and the backend's node
// for one connection to west.
func (b flowBed) recordsConnections(shop netip.AddrPort) (sent, received *flow.Record) {
	ports := map[string]uint16{}
	for len(ports) < 2 {
		port, body := b.get(b.client, shop, "/")
		backend, _, _ := strings.Cut(body, " ")
		ports[backend] = port
		if nodeOfBackend[backend] == "" {
			b.Fatal(body)
		}
	}
	for _, backend := range []string{b.near.name, b.far.name} {
		events := func(direction, service string) (lines []string) {
			for _, event := range []string{"opened", "established", "closed"} {
				lines = append(lines, fmt.Sprintf("%s forwarded %s east/default/client > %s:8080%s", event, direction, backend, service))
			}
			return lines
		}
		sent = b.wantRecords("east/node1", fromPorts(ports[backend]), events("egress", " via shop")...)[2]
		received = b.wantRecords(nodeOfBackend[backend], fromPorts(ports[backend]), events("ingress", "")...)[2]
		if sent.Service.Address != shop || sent.Total.Bytes < 100 || sent.Total.ReplyBytes < 100 || received.Total.Packets < 3 || !sent.Encrypted {
			b.Errorf("sent %+v to %v, received %+v", sent, sent.Service, received)
		}
		if from := received.Source; from.Workload != "client" || from.Node != "node1" || from.Labels["app"] != "client" || from.Identity != sent.Source.Identity {
			b.Errorf("the backend's node knows the client as %+v, %+v", from, from.Who)
		}
	}
	return sent, received
}

func (b flowBed) recordsRequests(sales netip.AddrPort) {
	const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"
	b.eventually("the proxy serves", func() string {
		b.get(b.client, sales, "/ready")
		if len(b.records("east/node1", ofKinds(flow.KindRequest))) == 0 {
			return "no request is recorded"
		}
		return ""
	})
	var want []string
	served := func(body, request string) {
		backend, _, _ := strings.Cut(strings.TrimPrefix(body, "200 "), " ")
		want = append(want, "request forwarded egress east/default/client > "+backend+":8080 via sales "+request+" OK")
	}
	port, body := b.get(b.client, sales, "/cart/1?token=hunter2", "Authorization: Bearer hunter2", "Traceparent: 00-"+traceID+"-00f067aa0ba902b7-01")
	served(body, "http/1.1 GET /cart/1")
	_, body = b.get(b.client, sales, "/cart/2;session=hunter2")
	served(body, "http/1.1 GET /cart/2")
	ask := b.browser(b.client, sales, true)
	for range 10 {
		served(ask("POST", "http://shop/cart?token=hunter2", "hunter2"), "http/2 POST /cart")
	}
	first := b.wantRecords("east/node1", flow.Filter{Paths: []string{"^/cart"}}, want...)[0]
	if q := first.Request; q.TraceID != traceID || !q.Sampled || q.Host != "shop" || q.Latency <= 0 || first.Total.ReplyBytes == 0 || first.Source.Port != port || first.Service.Address != sales {
		b.Errorf("%+v with %+v", first, q)
	}
	if all, _ := json.Marshal(b.records("east/node1")); strings.Contains(string(all), "hunter2") {
		b.Errorf("a credential is recorded: %s", all)
	}
}

func (b flowBed) recordsMissingBackend() {
	if conn, err := b.connect(b.client, b.empty.at(80)); err == nil {
		conn.Close()
		b.Fatal("a Service without backends accepted a connection")
	}
	b.wantRecords("east/node1", flow.Filter{Services: []string{"default/empty"}},
		"drop dropped egress east/default/client > Service/empty:80 via empty service has no backend")
}

// wantVerdicts is wantRecords for verdicts, which retransmissions may repeat.
func (b flowBed) wantVerdicts(node string, want ...string) {
	b.Helper()
	slices.Sort(want)
	b.eventually("verdicts of "+node, func() string {
		var got []string
		for _, r := range b.records(node, ofKinds(flow.KindPolicy)) {
			got = append(got, describeRecord(r))
		}
		slices.Sort(got)
		got = slices.Compact(got)
		if !slices.Equal(got, want) {
			return fmt.Sprintf("%q, want %q", got, want)
		}
		return ""
	})
}

func (b flowBed) recordsDeniedConnection() {
	b.closeBackendConnections()
	const far = "podSelector: {matchLabels: {app: far}}, policyTypes: [Ingress]"
	b.apply("west", written("NetworkPolicy", "lock", far), written("NetworkPolicy", "door", far+", ingress: [{ports: [{port: 7001}]}]"))
	b.apply("east", written("NetworkPolicy", `trial, annotations: {causeway.io/audit: "true"}`, "podSelector: {matchLabels: {app: near}}, policyTypes: [Ingress]"))
	b.happen(attempt{b.client, b.far, "7001", true}, attempt{b.client, b.far, "7002", false}, attempt{b.client, b.near, "7001", true})
	b.wantVerdicts("west/node1",
		"policy forwarded ingress east/default/client > west/default/far:7001 NetworkPolicy/door",
		"policy dropped ingress east/default/client > west/default/far:7002 denied by policy NetworkPolicy/door NetworkPolicy/lock")
	b.wantVerdicts("east/node2", "policy audited ingress east/default/client > east/default/near:7001 NetworkPolicy/trial")
}

func (b flowBed) recordsAuthentication() {
	const required = "toEntities: [all], authentication: {mode: required}"
	b.apply("east", ciliumAbout("client", `egress: [{`+required+`, toPorts: [{ports: [{port: "7001"}]}]},
		{toEntities: [all], toPorts: [{ports: [{port: "7002"}]}]}, {`+required+`, `+onlyPublic+`}]`))
	b.waitPrinted("east/node1", "authentication is required", "policy", "explain", "client", b.far.at(7001).String())
	// West reads the record from east, so it passes the view for a peer.
	port := b.echoOnce(b.client, b.far.at(7001))
	b.observed("west/node1", fmt.Sprint("--last 1 --from-port ", port), `established, east/node1 → west/node1; .*; authenticated\n$`)
	port = b.echoOnce(b.client, b.far.at(7002))
	if out := b.observed("west/node1", fmt.Sprint("--from-port ", port), "east/node1 → west/node1; closed"); strings.Contains(out, "authenticated") {
		b.Errorf("no rule requires authentication on this port: %s", out)
	}
	_, body := b.get(b.client, b.far.at(8080), "/public")
	b.wantPrinted(body, b.far.name)
	b.observed("east/node1", "--to-port 8080 --since 1m", `east/node1 → west/node1.*; authenticated\n`)
}

const onlyPublic = `toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: "/public.*"}]}}]`

func (b flowBed) recordsDeniedRequest() {
	b.apply("east", ciliumAbout("client", "egress: [{"+onlyPublic+"}]"))
	_, body := b.get(b.client, b.far.at(8080), "/public")
	b.wantPrinted(body, b.far.name)
	b.get(b.client, b.far.at(8080), "/secret?key=1")
	b.get(b.client, b.sales.at(80), "/secret")
	b.wantRecords("east/node1", ofKinds(flow.KindRequest),
		"request forwarded egress east/default/client > west/default/far:8080 http/1.1 GET /public OK CiliumNetworkPolicy/client",
		"request dropped egress east/default/client > west/default/far:8080 http/1.1 GET /secret Forbidden denied by policy CiliumNetworkPolicy/client",
		"request dropped egress east/default/client > Service/sales:80 via sales http/1.1 GET /secret Forbidden denied by policy CiliumNetworkPolicy/client")
}

func (b flowBed) recordsDNS() {
	const query = "egress east/default/client > east/kube-system/dns:53 "
	b.client.lookUp("udp", b.dns.v4, "api.plain.example")
	plain := "dns forwarded " + query + "UDP A api.plain.example. NOERROR"
	answer := b.wantRecords("east/node1", ofKinds(flow.KindDNS), plain)[0].DNS
	if !slices.Equal(answer.IPs, []netip.Addr{b.outside.v4}) || !slices.Equal(answer.CNAMEs, []string{"cdn.example."}) {
		b.Errorf("answer: %+v", answer)
	}

	b.apply("east", ciliumAbout("client", `egress: [{toFQDNs: [{matchName: api.good.example}]},
		{toEntities: [cluster], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*.good.example"}]}}]}]`))
	b.client.lookUp("udp", b.dns.v4, "api.good.example")
	b.client.lookUp("tcp", b.dns.v4, "api.bad.example")
	b.wantRecords("east/node1", ofKinds(flow.KindDNS), plain,
		"dns forwarded "+query+"UDP A api.good.example. NOERROR CiliumNetworkPolicy/client",
		"dns dropped "+query+"TCP A api.bad.example. REFUSED denied by policy CiliumNetworkPolicy/client")
	b.happen(attempt{b.client, b.outside, "7001", true})
	b.wantRecords("east/node1", flow.Filter{Kinds: []flow.Kind{flow.KindPolicy}, Destination: flow.EndFilter{Names: []string{"*.good.example"}}},
		"policy forwarded egress east/default/client > world=api.good.example=api.plain.example:7001 CiliumNetworkPolicy/client")
}
