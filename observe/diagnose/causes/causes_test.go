package causes

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

const tcpSYN, tcpACK = 0x02, 0x10

var (
	now  = time.Date(2026, 3, 2, 9, 0, 0, 0, time.UTC)
	cart = lb.Name{Namespace: "shop", Name: "cart"}

	web, scanner   = pod("east", "web-0", "10.1.0.1", 40000), pod("east", "scanner-0", "10.1.0.2", 40000)
	cart0, cart1   = pod("west", "cart-0", "10.2.0.1", 8080), pod("west", "cart-1", "10.2.0.2", 8080)
	resolver       = pod("east", "dns-0", "10.1.0.53", 53)
	denyingPolicy  = []flow.Policy{{Kind: "NetworkPolicy", Namespace: "shop", Name: "deny"}}
	connected      = Probe{From: "east/n", Cluster: "west", Node: "n", Address: "10.2.0.1:8080", MTU: 1390, PathMTU: 1390}
	nodeResponding = "its node west/n responds through the tunnel"
)

func pod(cluster, name, ip string, port uint16) flow.End {
	workload, _, _ := strings.Cut(name, "-")
	return flow.End{IP: netip.MustParseAddr(ip), Port: port, Identity: 70000 + identity.Number(len(workload)), Who: &flow.Who{
		Cluster: cluster, Node: "n", Namespace: "shop", Pod: name, Workload: workload,
	}}
}

// event makes an item at a time.
type event func(time.Time) flowjoin.Item

func record(at time.Time, from, to flow.End, kind flow.Kind) *flow.Record {
	return &flow.Record{
		Time: at, Node: "east/n", Kind: kind, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP",
		Source: from, Destination: to, Service: &flow.Service{Name: cart},
	}
}

// connection returns one that has succeeded, after a change.
func connection(from, to flow.End, change func(*flow.Connection)) event {
	return func(at time.Time) flowjoin.Item {
		r := record(at, from, to, flow.KindConnection)
		r.Event = flow.Closed
		r.Total.ReplyPackets = 3
		r.Flags = tcpSYN | tcpACK | tcpPSH | tcpFIN
		r.ReplyFlags = tcpSYN | tcpACK | tcpPSH | tcpFIN
		c := flow.Connection{
			Time: at, State: flow.StateAnswered, Protocol: "TCP", Source: from, Destination: to, Service: r.Service, Egress: r,
		}
		change(&c)
		return flowjoin.Item{Connection: &flowjoin.Connection{Connection: c}}
	}
}

func fine(*flow.Connection) {}

func refused(c *flow.Connection) {
	c.Egress.Event = flow.Reset
	c.Egress.Flags = tcpSYN
	c.Egress.ReplyFlags = tcpRST | tcpACK
}

func hangs(c *flow.Connection) {
	c.Time = c.Time.Add(-time.Second)
	c.Egress.ReplyFlags = tcpSYN | tcpACK
}

func unanswered(state flow.State) func(*flow.Connection) {
	return func(c *flow.Connection) {
		c.State = state
		c.Egress.Flags = tcpSYN
		c.Egress.ReplyFlags = 0
		c.Egress.Total.ReplyPackets = 0
	}
}

func dropped(at flow.Direction, reason, detail string) func(*flow.Connection) {
	return func(c *flow.Connection) {
		drop := record(c.Time, c.Source, c.Destination, flow.KindDrop)
		drop.Verdict = flow.Dropped
		drop.Direction = at
		drop.Reason = reason
		drop.Detail = detail
		if reason == "denied by policy" {
			drop.Kind = flow.KindPolicy
			drop.Policies = denyingPolicy
		}
		c.State = flow.StateDropped
		c.Drop = drop
	}
}

func denied(at flow.Direction) func(*flow.Connection) { return dropped(at, "denied by policy", "") }

func request(from flow.End, path string, status int, local string) event {
	return func(at time.Time) flowjoin.Item {
		r := record(at, from, cart0, flow.KindRequest)
		r.Request = &flow.Request{Method: "GET", Path: path, Status: status, Local: local, Latency: time.Second}
		if local == "denied by policy" {
			r.Verdict = flow.Dropped
			r.Reason = local
			r.Policies = denyingPolicy
		}
		return flowjoin.Item{Record: r}
	}
}

func lookup(name, code string) event {
	return func(at time.Time) flowjoin.Item {
		r := record(at, web, resolver, flow.KindDNS)
		r.DNS = (&flow.DNS{Query: name, RCode: code})
		r.Service = nil
		if code == "REFUSED" {
			r.Verdict = flow.Dropped
			r.Reason = "denied by policy"
			r.Policies = denyingPolicy
		}
		return flowjoin.Item{Record: r}
	}
}

// scene is the evidence about a sound Service with two backends in west.
type scene struct{ Evidence }

func newScene() *scene {
	s := &api.Service{Name: cart}
	for _, cluster := range []string{"east", "west"} {
		s.Declared = append(s.Declared, lb.Service{
			Cluster: cluster, Global: true, Shared: true, Selector: map[string]string{"app": "cart"},
			Ports: []lb.ServicePort{{Protocol: l4.TCP, Port: 80}},
		})
	}
	for _, e := range []flow.End{cart0, cart1} {
		s.Backends = append(s.Backends, api.Backend{
			Address: e.IP, Number: e.Port, Cluster: "west", Node: "n"})
	}
	return &scene{Evidence{
		Now: now, Service: s, Status: &api.Status{}, Probes: []Probe{connected},
		Traffic: Traffic{Since: now.Add(-5 * time.Minute), Complete: true},
	}}
}

// every repeats the events each second, from one number of seconds ago to another.
func (s *scene) every(from, to int, events ...event) {
	for ago := from; ago >= to; ago-- {
		for i, e := range events {
			s.Traffic.Items = append(s.Traffic.Items, e(now.Add(time.Duration(i-1000*ago-100)*time.Millisecond)))
		}
	}
}

func (s *scene) ongoing(events ...event) { s.every(10, 0, events...) }

func (s *scene) probeFails(err, cause string, policy *api.PolicyAnswer) {
	p := &s.Probes[0]
	p.Error = err
	p.Cause = cause
	p.Policy = policy
	p.MTU = 0
	p.PathMTU = 0
	if cause == nodeResponding {
		p.Code = api.CodeNodeResponds
	}
}

func (s *scene) behindGateway(backend api.RouteBackend, expiry time.Time) {
	route := api.ObjectRef{Kind: "HTTPRoute", Namespace: "shop", Name: "r"}
	s.Gateways = api.GatewayList{
		Routes: []api.GatewayRoute{{ObjectRef: route, Backends: []api.RouteBackend{backend}}},
		Gateways: []api.Gateway{{Listeners: []api.GatewayListener{{
			Routes: []api.ObjectRef{route}, Certificates: []api.GatewayCertificate{{NotBefore: expiry.Add(-2 * time.Hour), NotAfter: expiry}},
		}}}},
	}
}

func summary(r Report) string {
	var all []string
	for _, c := range r.Causes {
		text := fmt.Sprint(c.Impact, " ", c.ID)
		if c.MayBeIntended {
			text += "?"
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

func TestFind(t *testing.T) {
	ok := connection(web, cart0, fine)
	toOther := connection(web, cart1, fine)
	for _, c := range []struct {
		name, want, text string
		arrange          func(*scene)
	}{
		{"healthy", "", "", func(s *scene) { s.ongoing(ok, request(web, "/", 200, ""), request(web, "/x", 404, "")) }},
		{"requests cut off as a load test ends", "rare backend-slow", "", func(s *scene) {
			gone := request(web, "/", 0, "client gone")
			served := request(web, "/", 200, "")
			s.every(50, 1, served, served, served)
			s.every(0, 0, gone, gone, gone, gone)
		}},
		{"a full connection table, of whose drops only some are reported", "failing dropped", "web-0", func(s *scene) {
			s.ongoing(connection(web, cart0, refused), request(web, "/", 503, "connect failed"))
			s.every(5, 5, connection(web, cart0, func(c *flow.Connection) {
				dropped(flow.Ingress, flow.ReasonTableFull, "")(c)
				c.Drop.Node = "west/n"
			}))
		}},
		{"a rate limit", "failing proxy-rejected", "raise the rate limit", func(s *scene) {
			s.ongoing(request(web, "/", 429, "rate limited"))
		}},
		{"no client certificate", "failing proxy-rejected", "give the client a certificate", func(s *scene) {
			s.ongoing(request(web, "/", 400, "client certificate required"))
		}},
		{"one error among many", "rare backend-error", "", func(s *scene) {
			s.every(50, 0, request(web, "/", 200, ""))
			s.every(1, 1, request(web, "/", 500, ""))
		}},
		{"reproduced once", "failing backend-error", "cart-0 responded to GET / with HTTP 500", func(s *scene) {
			s.every(20, 20, request(web, "/", 500, ""))
		}},
		{"an outage that has just begun", "failing backend-error", "", func(s *scene) {
			served := request(web, "/", 200, "")
			s.every(55, 3, served, served, served, served)
			s.every(2, 0, request(web, "/", 500, ""))
		}},
		{"wrong targetPort", "failing port-closed", "targetPort", func(s *scene) {
			s.probeFails("connection refused", "", nil)
			s.ongoing(connection(web, cart0, refused), request(web, "/", 503, "connect failed"), request(web, "/", 503, "no backend"))
		}},
		{"the cluster's DNS is down", "failing dns-failed", "DNS traffic from east/shop/web", func(s *scene) {
			s.ongoing(connection(web, resolver, func(c *flow.Connection) {
				dropped(flow.Egress, "service has no backend", "")(c)
				c.Drop.Service = &flow.Service{Name: lb.Name{Namespace: "kube-system", Name: "kube-dns"}}
			}))
		}},
		{"denied connections expire after the policy is gone", "over ingress-denied", "", func(s *scene) {
			s.every(75, 71, connection(web, cart0, func(c *flow.Connection) {
				denied(flow.Ingress)(c)
				c.Egress.Time = c.Time.Add(70 * time.Second)
			}))
		}},
		{"a client leaves during a retry", "failing unknown", "while the proxy retries", func(s *scene) {
			s.ongoing(func(at time.Time) flowjoin.Item {
				item := request(web, "/", 0, "client gone")(at)
				item.Record.Request.Retries = 1
				return item
			})
		}},
		{"a refusal behind kube-proxy", "failing port-closed", "", func(s *scene) {
			s.Service = nil
			s.Probes = nil
			clusterIP := flow.End{IP: netip.MustParseAddr("10.96.0.5"), Port: 80, Who: &flow.Who{
				Cluster: "west", Namespace: "shop", Workload: "cart.svc", WorkloadKind: flow.ClusterIPKind,
			}}
			s.ongoing(connection(web, clusterIP, refused), connection(web, cart0, func(c *flow.Connection) {
				refused(c)
				c.Service = nil
			}))
		}},
		{"one of two backends has crashed", "failing backend-stopped", "west/shop/cart-1 refused", func(s *scene) {
			s.ongoing(ok, connection(web, cart1, refused))
		}},
		{"the only backend has crashed", "failing backend-stopped", "", func(s *scene) {
			s.probeFails("connection refused", "", nil)
			s.every(30, 11, ok)
			s.ongoing(connection(web, cart0, refused))
		}},
		{"it listens again", "over port-closed", "", func(s *scene) { s.every(20, 10, connection(web, cart0, refused)) }},
		{"wrong selector", "failing no-backend", "selector app=cart", func(s *scene) {
			s.Service.Backends = nil
			s.Probes = nil
			s.ongoing(connection(web, cart0, dropped(flow.Egress, "service has no backend", "")), request(web, "/", 503, "no backend"))
		}},
		{"wrong selector of a local Service", "failing no-backend", "no backend is ready in east", func(s *scene) {
			s.Service.Backends = nil
			s.Probes = nil
			s.Service.Declared = s.Service.Declared[:1]
			s.Service.Declared[0].Global = false
		}},
		{"a deleted backend", "failing dropped", "", func(s *scene) {
			s.Probes = nil
			s.ongoing(connection(web, flow.End{IP: netip.MustParseAddr("100.104.1.5"), Port: 8080}, dropped(flow.Ingress, "no endpoint or service at the address", "")))
		}},
		{"wrong Service port", "failing wrong-port", "", func(s *scene) {
			var f api.Frontend
			f.Address = netip.MustParseAddr("10.96.0.1")
			f.Port = 80
			f.Protocol = "TCP"
			s.Service.Frontends = append(s.Service.Frontends, f)
			s.ongoing(connection(web, flow.End{IP: netip.MustParseAddr("10.96.0.1"), Port: 8080}, dropped(flow.Egress, "no endpoint or service at the address", "")))
		}},
		{"denial behind the proxy", "failing ingress-denied", "NetworkPolicy shop/deny", func(s *scene) {
			s.probeFails("i/o timeout", nodeResponding, &api.PolicyAnswer{})
			s.ongoing(connection(web, cart0, denied(flow.Ingress)), request(web, "/", 503, "connect failed"), request(web, "/", 0, "client gone"))
		}},
		{"a policy admits only pods", "", "", func(s *scene) {
			s.probeFails("i/o timeout", nodeResponding, &api.PolicyAnswer{})
			s.ongoing(ok)
		}},
		{"a denied scanner", "failing egress-denied?", "east/shop/scanner", func(s *scene) {
			s.ongoing(ok, toOther, connection(scanner, cart0, denied(flow.Egress)))
		}},
		{"it does not hide a slow backend", "failing backend-slow, failing egress-denied", "", func(s *scene) {
			s.ongoing(request(web, "/", 504, "timeout"), connection(scanner, cart0, denied(flow.Egress)))
		}},
		{"a denied request", "failing egress-denied", "--request 'GET /a%27; rm'", func(s *scene) {
			s.ongoing(ok, request(web, "/a'; rm", 403, "denied by policy"))
		}},
		{"a denial that only a header claims", "failing ingress-denied", "confirms it", func(s *scene) {
			s.ongoing(ok, request(web, "/a", 403, outcome.DeniedAtBackend))
		}},
		{"one outage after another", "failing backend-error, over ingress-denied", "", func(s *scene) {
			s.every(30, 11, connection(web, cart0, denied(flow.Ingress)))
			s.ongoing(ok, request(web, "/", 500, ""))
		}},
		{"failures that have stopped long ago", "over backend-error", "", func(s *scene) { s.every(200, 100, request(web, "/", 500, "")) }},
		{"successes evicted, failures kept", "rare backend-error", "", func(s *scene) {
			s.Traffic.Since = now.Add(-3 * time.Second)
			for _, ago := range []int{46, 34, 22, 10} {
				s.every(ago, ago, request(web, "/", 500, ""))
			}
			s.every(2, 0, request(web, "/", 200, ""))
		}},
		{"a DNS rule", "failing dns-denied", "cart.shop.svc.cluster.local", func(s *scene) {
			s.ongoing(lookup("cart.shop.svc.cluster.local.", "REFUSED"))
		}},
		{"a denied search domain", "", "", func(s *scene) {
			s.ongoing(lookup("api.example.shop.svc.cluster.local.", "REFUSED"), lookup("api.example.", "NOERROR"))
		}},
		{"no such name", "failing dns-failed", "NXDOMAIN", func(s *scene) { s.ongoing(lookup("cart.shop.svc.cluster.local.", "NXDOMAIN")) }},
		{"blocked tunnel", "failing node-unreachable", "UDP port 51871", func(s *scene) {
			for i := range s.Service.Backends {
				s.Service.Backends[i].Quarantined = true
				s.Service.Backends[i].NodeDown = true
			}
			s.Status.Unreachable = []api.Unreachable{{From: "east/n", Cluster: "west", Nodes: []string{"n"}}}
			s.probeFails("i/o timeout", "east/n cannot reach its node west/n; UDP port 51871", &api.PolicyAnswer{})
			s.Probes[0].Code = api.CodeNodeUnreachable
			s.ongoing(connection(web, cart0, unanswered(flow.StateNeverArrived)), request(web, "/", 504, "timeout"))
		}},
		{"lost packets", "failing packets-lost", "west/n sends to east/n", func(s *scene) {
			s.ongoing(connection(web, cart0, unanswered(flow.StateReplyLost)))
		}},
		{"MTU black hole", "failing mtu-black-hole", "1390 bytes", func(s *scene) {
			s.Probes[0].PathMTU = 1290
			s.ongoing(request(web, "/", 0, "client gone"), connection(web, cart0, hangs))
		}},
		{"a firewall in the pod", "failing backend-silent", "", func(s *scene) {
			s.probeFails("i/o timeout", nodeResponding, &api.PolicyAnswer{Allowed: true})
			s.ongoing(connection(web, cart0, unanswered(flow.StateArrived)))
		}},
		{"a timeout without a verdict", "failing unknown", "", func(s *scene) { s.probeFails("i/o timeout", nodeResponding, nil) }},
		{"the other node has no records", "failing unknown", "", func(s *scene) {
			s.ongoing(connection(web, cart0, unanswered(flow.StateNodeMissing)))
		}},
		{"a peer's 503 without its reason", "failing unknown", "", func(s *scene) { s.ongoing(request(web, "", 503, "")) }},
		{"truncated", "failing backend-reset", "", func(s *scene) { s.ongoing(request(web, "/", 200, "backend closed early")) }},
		{"hanging at L4", "failing backend-slow", "", func(s *scene) {
			s.every(30, 12, ok)
			s.ongoing(connection(web, cart0, hangs))
		}},
		{"perhaps a one-way protocol", "degraded backend-slow", "", func(s *scene) { s.ongoing(connection(web, cart0, hangs)) }},
		{"expired origin", "failing certificate-expired", "x509: certificate has expired", func(s *scene) {
			s.ongoing(connection(web, cart0, dropped(flow.Egress, "origin certificate rejected", "x509: certificate has expired")))
		}},
		{"untrusted origin", "failing tls-failed", "", func(s *scene) {
			s.ongoing(connection(web, cart0, dropped(flow.Egress, "origin certificate rejected", "x509: unknown authority")))
		}},
		{"expired listener", "failing certificate-expired", "", func(s *scene) {
			s.behindGateway(api.RouteBackend{Service: "shop/cart:80", Ready: 2}, now.Add(-time.Hour))
		}},
		{"another Service's listener", "", "", func(s *scene) {
			s.behindGateway(api.RouteBackend{Service: "shop/cart2:80", Invalid: "not found"}, now.Add(-time.Hour))
		}},
		{"bad route", "failing route-invalid", "shop/crat:80: not found", func(s *scene) {
			s.behindGateway(api.RouteBackend{Service: "shop/crat:80", Invalid: "not found"}, now.Add(time.Hour))
			s.Service = nil
			s.Probes = nil
			s.Gateway = &s.Gateways.Gateways[0]
			s.ongoing(request(web, "/", 500, "invalid backend"))
		}},
		{"a route's parent needs no backends", "", "", func(s *scene) {
			s.Service.Backends = nil
			s.Probes = nil
			s.Gateways.ServiceRoutes = []api.ServiceRoute{{Service: "shop/cart:80"}}
		}},
		{"a denied client without flows", "failing egress-denied", "isolated", func(s *scene) {
			s.Client = &Client{
				Pod: "east/shop/web-0", Tries: []api.Try{{Error: "i/o timeout"}},
				Policy: []api.PolicyAnswer{{Egress: api.PolicySide{Why: "isolated"}}},
			}
		}},
		{"disconnected peers", "degraded peer-disconnected", "west is not connected: expired", func(s *scene) {
			s.Status.Peers = []api.Peer{{Name: "north", State: "not connected"}, {Name: "west", State: "not connected", Why: []string{"expired"}}}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene()
			c.arrange(s)
			r := Find(s.Evidence)
			if got := summary(r); got != c.want || !strings.Contains(fmt.Sprint(r.Causes), c.text) {
				t.Errorf("got %q, want %q with %q:\n%+v", got, c.want, c.text, r.Causes)
			}
			if !strings.Contains(c.want, "port") && strings.Contains(fmt.Sprint(r), "targetPort") {
				t.Errorf("targetPort is blamed: %+v", r)
			}
		})
	}
}

func TestRuledOutNeedsEvidence(t *testing.T) {
	topics := func(s *scene) string {
		var all []string
		for _, text := range Find(s.Evidence).RuledOut {
			topic, _, _ := strings.Cut(text, ":")
			all = append(all, topic)
		}
		return strings.Join(all, ", ")
	}
	const live = "missing backends, a closed port, a blocked path, an MTU black hole"
	s := newScene()
	if got := topics(s); got != live {
		t.Errorf("without traffic: %s", got)
	}
	s.ongoing(connection(web, cart0, fine), request(web, "/", 200, ""))
	if got := topics(s); got != live+", a policy denial, server errors" {
		t.Errorf("with traffic: %s", got)
	}
	s.Traffic.Complete = false
	s.probeFails("i/o timeout", "", nil)
	if got := topics(s); got != "missing backends" {
		t.Errorf("after a timeout, with records missing: %s", got)
	}
}

func TestDeniedProbeIsSkipped(t *testing.T) {
	s := newScene()
	s.probeFails("i/o timeout", nodeResponding, &api.PolicyAnswer{})
	steps := Steps(s.Service, s.Gateways, s.Probes)
	if last := steps[len(steps)-1]; !last.OK || !last.Skipped || !strings.Contains(last.Detail, "--from") {
		t.Errorf("got %+v", last)
	}
}
