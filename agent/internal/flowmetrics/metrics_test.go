package flowmetrics

import (
	"fmt"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
	"causeway/observe/hubble"
)

const traceID = "4bf92f3577b34da6a3ce929d0e0e4736"

func end(cluster, namespace, workload string) flow.End {
	return flow.End{
		IP: netip.MustParseAddr("10.0.0.1"), Port: 80,
		Who: &flow.Who{Cluster: cluster, Namespace: namespace, Workload: workload},
	}
}

func record(kind flow.Kind, change func(*flow.Record)) *flow.Record {
	r := &flow.Record{
		Time: time.Now(), Kind: kind, Verdict: flow.Forwarded, Direction: flow.Egress, Protocol: "TCP",
		Source: end("east", "shop", "client"), Destination: end("west", "shop", "web"),
		Service: &flow.Service{Name: lb.Name{Namespace: "shop", Name: "web"}},
	}
	change(r)
	return r
}

// connection returns one end's records of a connection with 100 bytes to the
// server and 1000 back.
func connection(d flow.Direction) (all []*flow.Record) {
	for _, step := range []struct {
		event        flow.Event
		flags, reply uint8
		added        flow.Counts
	}{
		{flow.Opened, hubble.SYN, 0, flow.Counts{Packets: 1, Bytes: 60}},
		{flow.Established, hubble.SYN, hubble.SYN, flow.Counts{ReplyPackets: 1, ReplyBytes: 60}},
		{flow.Closed, hubble.SYN | hubble.FIN, hubble.SYN | hubble.FIN, flow.Counts{Packets: 2, Bytes: 40, ReplyPackets: 2, ReplyBytes: 940}},
	} {
		all = append(all, record(flow.KindConnection, func(r *flow.Record) {
			r.Direction = d
			r.Event = step.event
			r.Flags = step.flags
			r.ReplyFlags = step.reply
			r.Added = step.added
			if d == flow.Ingress {
				r.Service = nil // The backend's node does not know it.
			}
		}))
	}
	return all
}

func request(method string, status int, sampled bool) *flow.Record {
	return record(flow.KindRequest, func(r *flow.Record) {
		r.Request = &flow.Request{
			Protocol: "http/1.1", Method: method, Status: status, Latency: 7 * time.Millisecond, TraceID: traceID,
			Sampled: sampled,
		}
	})
}

func query(name, rcode string, ips ...netip.Addr) *flow.Record {
	return record(flow.KindDNS, func(r *flow.Record) {
		r.DNS = &flow.DNS{Query: name, Type: "A", RCode: rcode, IPs: ips}
	})
}

func counted(limit int, records ...*flow.Record) *Metrics {
	m := New(limit, func(where string) uint64 { return uint64(len(where)) })
	for _, r := range records {
		m.Add(r)
	}
	return m
}

func registry(m *Metrics) *prometheus.Registry {
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(m)
	return r
}

type scraped []*dto.MetricFamily

func scrape(t *testing.T, m *Metrics) scraped {
	t.Helper()
	families, err := registry(m).Gather()
	if err != nil {
		t.Fatal(err)
	}
	return families
}

// sum adds up the series that match "NAME,LABEL=VALUE,...".
func (s scraped) sum(selector string) (sum float64, series int) {
	parts := strings.Split(selector, ",")
	for _, f := range s {
		for _, m := range f.Metric {
			has := map[string]bool{f.GetName(): true}
			for _, l := range m.Label {
				has[l.GetName()+"="+l.GetValue()] = true
			}
			matches := true
			for _, part := range parts {
				matches = matches && has[part]
			}
			if matches {
				sum += m.Counter.GetValue() + m.Gauge.GetValue() + float64(m.Histogram.GetSampleCount())
				series++
			}
		}
	}
	return sum, series
}

func expect(t *testing.T, m *Metrics, want map[string]float64) {
	t.Helper()
	s := scrape(t, m)
	for selector, n := range want {
		if got, _ := s.sum(selector); got != n {
			t.Errorf("%s is %v, want %v", selector, got, n)
		}
	}
}

func TestConnectionWithinANodeCountsOnce(t *testing.T) {
	pod := &flow.Who{Cluster: "east", Node: "n1", Namespace: "shop", Workload: "web"}
	host := &flow.Who{Cluster: "east", Node: "n1", Workload: "host"}
	for name, c := range map[string]struct {
		from, to *flow.Who
		recorded []flow.Direction
	}{
		"pod to pod":  {pod, pod, []flow.Direction{flow.Egress, flow.Ingress}},
		"host to pod": {host, pod, []flow.Direction{flow.Ingress}},
		"pod to host": {pod, host, []flow.Direction{flow.Egress}},
	} {
		t.Run(name, func(t *testing.T) {
			var records []*flow.Record
			for _, direction := range c.recorded {
				records = append(records, connection(direction)...)
			}
			for _, r := range records {
				r.Source.Who = c.from
				r.Destination.Who = c.to
				r.Service = &flow.Service{Name: lb.Name{Namespace: "shop", Name: "web"}}
			}
			expect(t, counted(DefaultSeries, records...), map[string]float64{
				"causeway_cluster_connections_total": 1, "causeway_cluster_sent_bytes_total": 1100,
				"causeway_cluster_received_bytes_total": 1100, "causeway_service_results_total": 1,
				"causeway_service_connections_total": 1, "causeway_service_sent_bytes_total": 1000,
			})
		})
	}
}

func TestBothEndsOfAConnectionCountItsBytesOnce(t *testing.T) {
	proxied := record(flow.KindConnection, func(r *flow.Record) {
		r.Event = flow.Opened
		r.Added.Bytes = 7
		r.Destination.WorkloadKind = flow.ServiceKind
	})
	expect(t, counted(DefaultSeries, append(append(connection(flow.Egress), connection(flow.Ingress)...), proxied)...),
		map[string]float64{
			"causeway_cluster_connections_total":                                                 1,
			"causeway_cluster_sent_bytes_total,source_cluster=east,destination_cluster=west":     100,
			"causeway_cluster_sent_bytes_total,source_cluster=west,destination_cluster=east":     1000,
			"causeway_cluster_received_bytes_total,source_cluster=east,destination_cluster=west": 100,
			"causeway_cluster_received_bytes_total,source_cluster=west,destination_cluster=east": 1000,
			"causeway_service_connections_total,service=shop/web,destination_cluster=west":       1,
			"causeway_service_received_bytes_total":                                              100,
			"causeway_service_sent_bytes_total":                                                  1000,
			"causeway_service_connection_failures_total":                                         0,
		})
}

func TestHubblesLabels(t *testing.T) {
	deny := func(r *flow.Record) *flow.Record {
		r.Verdict = flow.Dropped
		r.Policies = []flow.Policy{{Kind: "NetworkPolicy", Namespace: "shop", Name: "lock"}}
		return r
	}
	m := counted(DefaultSeries, append(connection(flow.Egress),
		record(flow.KindConnection, func(r *flow.Record) {
			r.Event = flow.Reset
			r.Flags = hubble.SYN
			r.ReplyFlags = hubble.RST
		}),
		record(flow.KindConnection, func(r *flow.Record) {
			r.Protocol = "ICMPv6"
			r.ICMP = &flow.ICMP{Type: 128}
			r.Service = nil
			r.Added = flow.Counts{Packets: 3, ReplyPackets: 2}
			r.Source = end("", "", "world")
			r.Destination.Port = 0
		}),
		deny(record(flow.KindPolicy, func(*flow.Record) {})),
		request("GET", 503, false), request("BREW", 599, false), request("GET", 0, false),
		query("Example.COM.", "NOERROR", netip.MustParseAddr("192.0.2.1")), query("nope.test", "NXDOMAIN"),
		query("silent.test", ""),
		deny(query("denied.test", "REFUSED")),
	)...)
	expect(t, m, map[string]float64{
		"hubble_flows_processed_total,type=Trace,protocol=TCP,verdict=FORWARDED":                4,
		"hubble_flows_processed_total,type=L7,subtype=HTTP":                                     5,
		"hubble_tcp_flags_total,flag=SYN,family=IPv4,source=shop/client,source_cluster=east":    1,
		"hubble_tcp_flags_total,flag=SYN-ACK,source_workload=web,destination=shop/client":       1,
		"hubble_tcp_flags_total,flag=FIN":                                                       2,
		"hubble_tcp_flags_total,flag=RST,source=shop/web":                                       1,
		"hubble_icmp_total,family=IPv6,type=EchoRequest,source=reserved:world":                  3,
		"hubble_icmp_total,type=EchoReply,destination=reserved:world":                           2,
		"hubble_port_distribution_total,protocol=TCP,port=80":                                   3,
		"hubble_port_distribution_total,protocol=ICMPv6,port=0":                                 3,
		"hubble_drop_total,reason=POLICY_DENIED,protocol=TCP":                                   1,
		"hubble_policy_verdicts_total,direction=egress,match=none,action=dropped":               1,
		"hubble_policy_verdicts_total,match=l7/dns,action=dropped":                              1,
		"hubble_policy_verdicts_total":                                                          2,
		"hubble_http_requests_total,method=GET,protocol=HTTP/1.1,status=503,reporter=client":    1,
		"hubble_http_requests_total,method=other,status=5xx,destination_workload=web":           1,
		"hubble_http_responses_total,source_workload=web":                                       2,
		"hubble_http_request_duration_seconds,source_namespace=shop":                            3,
		"hubble_dns_queries_total,source=shop/client,qtypes=A,rcode=":                           3,
		"hubble_dns_queries_total,rcode=Policy denied":                                          1,
		"hubble_dns_responses_total,rcode=No Error,ips_returned=1":                              1,
		"hubble_dns_responses_total,rcode=Non-Existent Domain,destination=shop/client":          1,
		"hubble_dns_responses_total":                                                            2,
		"hubble_dns_response_types_total,type=A":                                                1,
		"hubble_lost_events_total,source=perf_event_ring_buffer":                                float64(len(flow.InKernel)),
		"causeway_policy_verdicts_total,policy=NetworkPolicy/shop/lock,action=dropped":          2,
		"causeway_service_connection_failures_total,service=shop/web,reason=CONNECTION_REFUSED": 1,
		"causeway_service_connection_failures_total,reason=POLICY_DENIED":                       1,
		"causeway_flow_metric_overflows_total":                                                  0,
	})
}

func TestSampledTracesAreExemplars(t *testing.T) {
	for _, format := range []expfmt.FormatType{expfmt.TypeOpenMetrics, expfmt.TypeProtoDelim} {
		for sampled, want := range map[bool]int{true: 3, false: 0} {
			w := httptest.NewRecorder()
			r := httptest.NewRequest("GET", "/metrics", nil)
			r.Header.Set("Accept", string(expfmt.NewFormat(format)))
			m := counted(DefaultSeries, request("GET", 200, sampled), request("GET", 200, false))
			promhttp.HandlerFor(registry(m), promhttp.HandlerOpts{EnableOpenMetrics: true}).ServeHTTP(w, r)
			if got := strings.Count(w.Body.String(), traceID); got != want {
				t.Errorf("%s, sampled %t: %d exemplars, want %d", expfmt.NewFormat(format), sampled, got, want)
			}
			if line := `le="0.01"} 2 # {traceID="` + traceID + `"} 0.007`; sampled &&
				format == expfmt.TypeOpenMetrics && !strings.Contains(w.Body.String(), line) {
				t.Errorf("no %s in:\n%s", line, w.Body)
			}
		}
	}
}

func scan(m *Metrics, from flow.End, targets, each int) {
	for target := range targets {
		for port := range each {
			m.Add(record(flow.KindConnection, func(r *flow.Record) {
				r.Source, r.Destination = from, end("west", "shop", fmt.Sprint("w", target))
				r.Event = flow.Opened
				r.Destination.Port = uint16(1 + port)
				r.Added.Packets = 1
			}))
		}
	}
}

func TestAScanCrowdsOutNobody(t *testing.T) {
	m := counted(DefaultSeries)
	scan(m, end("east", "evil", "scanner"), 1, 1000)
	expect(t, m, map[string]float64{
		"hubble_port_distribution_total,source=evil/scanner,port=other":              1000 - maxPerPair,
		"causeway_flow_metric_overflows_total,metric=hubble_port_distribution_total": 1000 - maxPerPair,
	})
	scan(m, end("east", "evil", "scanner"), 100, 100)
	scan(m, end("east", "shop", "client"), 1, 1)
	expect(t, m, map[string]float64{
		"hubble_port_distribution_total,protocol=TCP":              11001,
		"hubble_port_distribution_total,source=shop/client,port=1": 1,
	})
}

func TestSeriesAreBoundedAndExpire(t *testing.T) {
	m := counted(MinSeries)
	for i := range 500 {
		name := fmt.Sprint("n", i)
		for _, r := range append(connection(flow.Egress), request("GET", 100+i, true), query(name, "NOERROR")) {
			r.Source = end(name, name, name)
			r.Service.Name.Name = name
			m.Add(r)
		}
	}
	s := scrape(t, m)
	for _, f := range s {
		if len(f.Metric) > MinSeries+MinSeries/4+1 {
			t.Errorf("%s has %d series", f.GetName(), len(f.Metric))
		}
	}
	expect(t, m, map[string]float64{
		"hubble_http_requests_total": 500, "hubble_dns_queries_total": 500, "hubble_tcp_flags_total,flag=SYN": 500,
		"causeway_service_connections_total": 500, "causeway_cluster_sent_bytes_total": 500 * 100,
	})
	active := request("GET", 200, false)
	for range idleSweeps + 1 {
		m.table.sweep()
	}
	for range 2 * idleSweeps {
		m.Add(active)
		m.table.sweep()
	}
	expect(t, m, map[string]float64{
		"hubble_http_requests_total,source=shop/client": 2 * idleSweeps, "hubble_dns_queries_total": 0,
	})
	if len(m.table.pairs) != 2 || len(m.table.tenants) != 4 {
		t.Errorf("%d pairs and %d tenants are left", len(m.table.pairs), len(m.table.tenants))
	}
}

func TestAnExpiredSeriesStartsAgain(t *testing.T) {
	r := request("GET", 200, false)
	m := counted(DefaultSeries, r, r)
	for range idleSweeps + 1 {
		m.table.sweep()
	}
	m.Add(r)
	expect(t, m, map[string]float64{"hubble_http_requests_total": 1})
}

func TestHostileNamesDoNotBreakAScrape(t *testing.T) {
	m := counted(DefaultSeries)
	names := []string{"\xff", "\xfe", strings.Repeat("a", 1000), "\"}\n# EOF", other, ""}
	for _, name := range names {
		r := query(name, name+"x")
		m.Add(r)
		r.Source, r.Destination = end(name, name, name), end(name, name, name)
		m.Add(r)
	}
	m.Add(&flow.Record{Kind: flow.KindDrop, Verdict: flow.Dropped})
	expect(t, m, map[string]float64{"hubble_dns_responses_total": float64(2 * len(names)), "hubble_drop_total": 1})
}

func TestAddDoesNotAllocate(t *testing.T) {
	records := append(connection(flow.Egress), request("GET", 200, true), query("example.com.", "NOERROR"))
	m := counted(DefaultSeries, records...)
	for _, r := range records {
		if n := testing.AllocsPerRun(10, func() { m.Add(r) }); n != 0 {
			t.Errorf("%s %s: %v allocations", r.Kind, r.Event, n)
		}
	}
}

func BenchmarkAdd(b *testing.B) {
	records := append(connection(flow.Egress), connection(flow.Ingress)...)
	m := counted(DefaultSeries)
	scan(m, end("east", "shop", "other"), 200, 1)
	for i := 0; b.Loop(); i++ {
		m.Add(records[i%len(records)])
	}
}

// BenchmarkFull reports the memory of metrics that have reached their limits.
func BenchmarkFull(b *testing.B) {
	var before, after runtime.MemStats
	for b.Loop() {
		runtime.GC()
		runtime.ReadMemStats(&before)
		m := counted(DefaultSeries)
		for i := range 2 * DefaultSeries {
			denial := record(flow.KindPolicy, func(r *flow.Record) {
				r.Verdict = flow.Dropped
				r.Policies = []flow.Policy{{Name: "lock"}}
			})
			for _, r := range append(connection(flow.Egress), denial, request("GET", 200, true),
				query("a.test", "NOERROR", netip.IPv6Loopback())) {
				r.Source.Namespace = fmt.Sprint("n", i)
				m.Add(r)
			}
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
		runtime.KeepAlive(m)
	}
	b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/1e6, "MB")
}

func TestServiceResults(t *testing.T) {
	m := counted(DefaultSeries, append(connection(flow.Egress), connection(flow.Ingress)...)...)
	// increase() needs a sample from before the first failure.
	if sum, series := scrape(t, m).sum("causeway_service_results_total,service=shop/web"); sum != 1 ||
		series != len(failureKinds)+1 {
		t.Errorf("a healthy Service has %d series with the sum %v", series, sum)
	}
	silent := func(event flow.Event, overdue, upstream bool) *flow.Record {
		return record(flow.KindConnection, func(r *flow.Record) {
			r.Event = event
			r.Flags = hubble.SYN
			r.Overdue = overdue
			r.Service.Upstream = upstream
		})
	}
	for _, r := range []*flow.Record{
		silent(flow.Opened, false, false), silent(flow.Updated, false, false), silent(flow.Closed, true, false),
		// The proxy's own connection fails with the request that it was for.
		silent(flow.Opened, false, true), silent(flow.Updated, false, true), silent(flow.Closed, true, true),
		request("GET", 503, false), request("GET", 404, false), request("GET", 101, false),
	} {
		m.Add(r)
	}
	expect(t, m, map[string]float64{
		"causeway_service_results_total,result=ok":                      3,
		"causeway_service_results_total,result=unanswered":              1,
		"causeway_service_results_total,result=5xx":                     1,
		"causeway_service_connection_failures_total,reason=NO_RESPONSE": 1,
		"causeway_service_connections_total":                            2,
		"hubble_http_request_duration_seconds":                          2,
	})
}

func TestNoMetricHasADNSName(t *testing.T) {
	m := counted(DefaultSeries, query("secret.test.", "NOERROR", netip.IPv6Loopback()))
	for _, r := range connection(flow.Egress) {
		r.Service, r.Destination = nil, end("", "", "world")
		r.Destination.Identity = identity.World
		r.Destination.Names = []string{"secret.test"}
		m.Add(r)
	}

	expect(t, m, map[string]float64{
		"causeway_external_connections_total,result=ok,source=shop/client": 1, "hubble_dns_queries_total": 1,
	})
	for _, family := range scrape(t, m) {
		if strings.Contains(family.String(), "secret") {
			t.Errorf("%s has the name", family.GetName())
		}
	}
}
