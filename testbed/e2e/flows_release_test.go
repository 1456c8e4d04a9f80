package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/emptypb"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/flow"
	"causeway/testbed"
)

func TestFlowRecords(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	t.Parallel()
	b := newFlowBed(newPolicyBed(t, testbed.Options{}))
	b.part("IPv6 connections", func(b flowBed) { b.recordsConnections(netip.AddrPortFrom(b.shop.v6, 80)) })
	b.part("IPv6 requests", func(b flowBed) { b.recordsRequests(netip.AddrPortFrom(b.sales.v6, 80)) })
	b.part("gRPC", flowBed.recordsGRPC)
	b.part("ICMP", flowBed.recordsPing)
	b.part("L7 policies", flowBed.recordsL7Policies)
	b.part("gateway", flowBed.recordsGateway)
	b.part("agent restart", flowBed.recordsAcrossRestart)
	b.part("off", flowBed.recordsNothingIfOff)
}

func TestFlowsWithOverlappingCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	t.Parallel()
	b := newFlowBed(newPolicyBed(t, testbed.Options{SameRanges: true}))
	b.part("connections", func(b flowBed) {
		sent, received := b.recordsConnections(b.shop.at(80))
		if to := sent.Destination; to.IP == b.far.v4 || to.Real != b.far.v4 || received.Source.Real != b.client.v4 {
			b.Errorf("sent to %v (%v), received from %v (%v)", to.IP, to.Real, received.Source.IP, received.Source.Real)
		}
		if joined := flow.Join([]*flow.Record{sent, received}, nil, b.since); len(joined) != 1 || joined[0].State != flow.StateAnswered {
			b.Errorf("joined: %+v", joined)
		}
	})
	b.part("requests", func(b flowBed) { b.recordsRequests(b.sales.at(80)) })
}

func (b flowBed) recordsGRPC() {
	b.mesh.shop = "http://" + b.sales.v4.String() + "/"
	ctx, cancel := context.WithTimeout(b.Context(), mayTake)
	defer cancel()
	// The backends are not gRPC servers, so the call fails.
	b.grpcFrom("east").Invoke(ctx, "/shop.Cart/Add", &emptypb.Empty{}, &emptypb.Empty{})
	b.eventually("the call is recorded", func() string {
		calls := b.records("east/node1", flow.Filter{Protocols: []string{"grpc"}, Services: []string{"sales"}})
		if len(calls) != 1 || calls[0].Request.Path != "/shop.Cart/Add" {
			return fmt.Sprint(calls)
		}
		return ""
	})
}

func (b flowBed) recordsPing() {
	b.must(icmpFrom(b.Context(), b.bed, b.client.netns, b.far.v4))
	b.eventually("the echo is recorded", func() string {
		all := b.records("west/node1", flow.Filter{Protocols: []string{"icmp"}})
		if len(all) == 0 || all[0].ICMP.Type != 8 || describeRecord(all[0]) != "opened forwarded ingress east/default/client > west/default/far:0" {
			return fmt.Sprint(all)
		}
		return ""
	})
}

func (b flowBed) recordsL7Policies() {
	b.apply("west", ciliumAbout("far", "ingress: [{"+onlyPublic+"}]"))
	b.get(b.client, b.far.at(8080), "/secret")
	b.wantRecords("west/node1", ofKinds(flow.KindRequest),
		"request dropped ingress east/default/client > west/default/far:8080 http/1.1 GET /secret Forbidden denied by policy CiliumNetworkPolicy/far")

	b.apply("east",
		written("CiliumNetworkPolicy", `trial, annotations: {causeway.io/audit: "true"}`, "endpointSelector: {matchLabels: {app: near}}, ingress: [{"+onlyPublic+"}]"),
		ciliumAbout("client", `egress: [{toPorts: [{ports: [{port: "8080"}], rules: {http: [{method: GET}]}}]},
			{toPorts: [{ports: [{port: "8443"}], serverNames: ["*.good.example"]}]}]`))
	ask := b.browser(b.client, b.near.at(8080), false)
	ask("GET", "http://shop/secret", "")
	ask("GET", "http://shop/public", "")
	const toNear = " ingress east/default/client > east/default/near:8080 http/1.1 GET "
	b.wantRecords("east/node2", ofKinds(flow.KindRequest),
		"request audited"+toNear+"/secret OK CiliumNetworkPolicy/trial", "request forwarded"+toNear+"/public OK")

	b.wantPrinted(b.browser(b.client, b.near.at(8443), false)("GET", "https://www.bad.example/", ""), "unrecognized name")
	b.wantRecords("east/node1", flow.Filter{Verdicts: []flow.Verdict{flow.Dropped}},
		"policy dropped egress east/default/client > east/default/near:8443 denied by policy CiliumNetworkPolicy/client")

	// The proxy sees only the backend of a Service that is balanced at L4.
	b.get(b.client, b.shop.at(80), "/public/dialed")
	b.eventually("the request has its Service", func() string {
		if all := b.records("east/node1", flow.Filter{Paths: []string{"dialed"}, Services: []string{"shop"}}); len(all) != 1 {
			return fmt.Sprint(all)
		}
		return ""
	})
}

func (b flowBed) recordsGateway() {
	e := newEdge(b.mesh)
	e.declare("local", "near", "")
	e.applyObjects(httpsGateway + "---\n" + e.secret(1))
	e.route(0, "local")
	for _, http2 := range []bool{false, true} {
		response, err := e.client(http2, true).Get("https://user:hunter2@" + edgeHost + "/cart?token=hunter2")
		b.must(err)
		response.Body.Close()
	}
	const line = "request forwarded ingress world > east/default/near:8080 via local %s GET /cart OK Gateway/default/edge HTTPRoute/default/shop"
	first := b.wantRecords("east/node1", flow.Filter{Paths: []string{"^/cart"}}, fmt.Sprintf(line, "http/1.1"), fmt.Sprintf(line, "http/2"))[0]
	if first.Source.IP != b.outside.v4 || first.Request.Host != edgeHost {
		b.Errorf("from %v to host %q", first.Source.IP, first.Request.Host)
	}
	b.eventually("the backend's node knows the gateway", func() string {
		if len(b.records("east/node2", flow.Filter{Source: flow.EndFilter{Labels: []string{"reserved:ingress"}}})) == 0 {
			return "no connection from ingress"
		}
		return ""
	})
}

func (b flowBed) recordsAcrossRestart() {
	conn, err := b.client.dial("tcp", b.far.at(7001), mayTake)
	b.must(err)
	b.must(echo(conn, 10_000, mayTake))
	victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(victim)
	_, body := b.get(b.client, b.sales.at(80), "/meanwhile")
	backend, _, _ := strings.Cut(body, " ")
	b.start(victim)
	b.wantRecords("east/node1", flow.Filter{Paths: []string{"meanwhile"}},
		"request forwarded egress east/default/client > "+backend+":8080 via sales http/1.1 GET /meanwhile OK")
	conn.Close()
	b.eventually("the connection's end is recorded", func() string {
		all := b.records("east/node1", fromPorts(netip.MustParseAddrPort(conn.LocalAddr().String()).Port()))
		if !slices.ContainsFunc(all, func(r *flow.Record) bool {
			return r.Event == flow.Closed && r.Total.Bytes > 10_000 && r.Destination.Pod == "far"
		}) {
			return fmt.Sprint(all)
		}
		return ""
	})
}

func (b flowBed) recordsNothingIfOff() {
	node1 := identity.NodeName{Cluster: "east", Node: "node1"}
	b.start(b.stopAndConfigure(node1, func(c *agent.Config) { c.Flows.Enabled = new(false) }))
	b.happen(attempt{b.client, b.near, "7003", true})
	err := b.agent("east").Observer().Observe(b.Context(), flow.Query{Scope: flow.Node}, func(flow.Item) error { return nil })
	if !errors.Is(err, flow.ErrOff) {
		b.Errorf("reading flows that are off: %v", err)
	}
	const rest = " forwarded ingress east/default/client > east/default/near:7003"
	toEcho := flow.Filter{Destination: flow.EndFilter{Ports: []uint16{7003}}}
	b.wantRecords("east/node2", toEcho, "opened"+rest, "established"+rest, "closed"+rest)

	b.start(b.stopAndConfigure(node1, func(c *agent.Config) { c.Flows.Enabled = nil }))
	b.recordsConnections(b.shop.at(80))
	b.wantRecords("east/node1", toEcho)
}

// flowStatefulSet has labels from which its name cannot be guessed.
const flowStatefulSet = `{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db, namespace: flows}, spec: {selector: {matchLabels: {app: storage}},
  template: {metadata: {labels: {app: storage}}, spec: {terminationGracePeriodSeconds: 1, containers: [{name: web, image: causeway/serve, args: [--name, db]}]}}}}`

const flowNodePort = `{apiVersion: v1, kind: Service, metadata: {name: door, namespace: flows},
  spec: {type: NodePort, selector: {app: storage}, ports: [{port: 80, targetPort: 8080, nodePort: 30080}]}}`

// East is in chained mode.
func TestKubernetesFlows(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	parallel(t)
	b := flowBed{policyBed: newPolicyBed(t, testbed.Options{Kubernetes: true, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkChained}, Ephemeral: true})}
	m := (&kube{T: t, bed: b.bed}).mesh("flows", 1, 0)
	m.apply("west", flowStatefulSet)
	m.apply("west", flowNodePort)
	m.in("west", "rollout", "status", "statefulset/db", inTime)
	db := "http://" + m.in("west", "get", "pod", "db-0", "-o", "jsonpath={.status.podIP}") + ":8080/"
	for _, c := range []struct{ client, url, observer, want string }{
		{"east", db, "east", "east/client > west/StatefulSet/db"},
		{"east", db, "west", "east/client > west/StatefulSet/db"},
		{"east", "http://shop/", "east", "east/client > west/Deployment/shop via shop"},
		{"west", "http://shop/", "east", "west/client > east/Deployment/shop"},
	} {
		b.eventually(c.observer+" records "+c.want, func() string {
			m.gets(c.client, c.url, "200")
			var seen []string
			for _, node := range b.nodesOf(c.observer) {
				for _, r := range b.records(c.observer+"/"+node, flow.Filter{Source: flow.EndFilter{Pods: []string{"flows/client"}}}) {
					line := fmt.Sprintf("%s/%s > %s/%s/%s", r.Source.Cluster, r.Source.Workload, r.Destination.Cluster, r.Destination.WorkloadKind, r.Destination.Workload)
					if r.Service != nil {
						line += " via " + r.Service.Name.Name
					}
					if line == c.want {
						return ""
					}
					seen = append(seen, line)
				}
			}
			slices.Sort(seen)
			return fmt.Sprintf("only %q", slices.Compact(seen))
		})
	}

	node, ip, _ := strings.Cut(m.in("west", "get", "pod", "db-0", "-o", "jsonpath={.spec.nodeName} {.status.hostIP}"), " ")
	outsider := b.outsider("west")
	b.eventually("a connection to the node port is recorded", func() string {
		const want = "established forwarded ingress world > west/flows/db-0:8080 via door"
		b.get(outsider, netip.AddrPortFrom(addr(ip), 30080), "/")
		var seen []string
		for _, r := range b.records("west/"+node, flow.Filter{Services: []string{"flows/door"}}) {
			seen = append(seen, describeRecord(r))
			if slices.Contains(seen, want) {
				return ""
			}
		}
		return fmt.Sprintf("only %q", seen)
	})
}
