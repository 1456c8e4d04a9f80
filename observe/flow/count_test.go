package flow

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb/outcome"
)

// Each case has the records that one connection or request leaves on the client's node
// and on the backend's.
func TestTrafficCountsOnce(t *testing.T) {
	pod := &Who{Cluster: "east", Node: "a", Namespace: "web", Workload: "client"}
	local := &Who{Cluster: "east", Node: "a", Namespace: "web", Workload: "shop"}
	remote := &Who{Cluster: "west", Node: "b", Namespace: "web", Workload: "shop"}
	host := &Who{Cluster: "east", Node: "a", Workload: "host"}
	world := &Who{Workload: "world"}

	with := func(change func(*Record)) func(...Record) []Record {
		return func(records ...Record) []Record {
			records = slices.Clone(records)
			for i := range records {
				change(&records[i])
			}
			return records
		}
	}
	dialed := with(func(r *Record) { r.Service = shopService })
	upstream := with(func(r *Record) { r.Service = &Service{Name: shopService.Name, Upstream: true} })
	ingress := with(func(r *Record) { r.Direction = Ingress })
	moved := with(func(r *Record) { r.Moved = true })
	redirected := with(func(r *Record) { r.Verdict = Redirected })

	syn := tcp(Opened, tcpSYN, 0)
	syn.Added = Counts{Packets: 1, Bytes: 60}
	accepted := []Record{syn, tcp(Established, tcpSYN, handshake), tcp(Closed, handshake|tcpFIN, handshake|tcpFIN)}
	refused := []Record{syn, tcp(Reset, tcpSYN, tcpRST)}
	silent := []Record{syn, tcp(Updated, tcpSYN, 0)}
	denial := Record{Kind: KindPolicy, Verdict: Dropped, Direction: Egress, Flags: tcpSYN, Total: Counts{Packets: 1}}
	forbidden := response(403, "denied by policy")
	forbidden.Verdict = Dropped
	late := tcp(Established, tcpSYN, handshake)
	late.Overdue = true
	forwarded := Record{Kind: KindConnection, Event: Established, Direction: Egress, Proxied: true}
	routed := arriving(response(200, ""))
	routed.Request.Parent = "Gateway/infra/edge"
	proxyLeg := redirected(dialed(accepted...)...)

	for name, c := range map[string]struct {
		from, to        *Who
		client, backend []Record
		// want is the Service's connections, requests and failures. rest is what the
		// graph has besides.
		want, rest string
	}{
		"across clusters": {pod, remote, dialed(accepted...), ingress(accepted...), "1 0 map[]", ""},
		"within a node":   {pod, local, slices.Concat(dialed(accepted...), ingress(dialed(accepted...)...)), nil, "1 0 map[]", ""},
		"from the host":   {host, local, ingress(dialed(accepted...)...), nil, "1 0 map[]", ""},
		"from outside":    {world, local, ingress(dialed(accepted...)...), nil, "1 0 map[]", ""},
		"refused":         {pod, remote, dialed(refused...), ingress(refused...), "1 0 map[refused:1]", ""},
		"answered late":   {pod, remote, dialed(syn, silent[1], late), ingress(accepted...), "1 0 map[unanswered:1]", ""},
		"replies bypass":  {pod, remote, dialed(syn, tcp(Closed, handshake|tcpFIN, 0)), nil, "1 0 map[]", ""},
		"moved after a refusal": {
			pod, remote, dialed(slices.Concat(refused[:1], moved(refused[1]), accepted)...),
			ingress(slices.Concat(refused, accepted)...), "1 0 map[]", "",
		},
		"denied at egress":  {pod, remote, dialed(denial), nil, "1 0 map[denied:1]", ""},
		"denied at ingress": {pod, remote, dialed(silent...), ingress(denial), "1 0 map[denied:1]", ""},
		"denied within a node": {
			pod, local, slices.Concat(dialed(silent...), ingress(dialed(denial)...)), nil, "1 0 map[denied:1]", "",
		},
		"request after a failed dial": {
			pod, remote, slices.Concat(proxyLeg, upstream(refused...), upstream(accepted...), dialed(response(200, ""))),
			ingress(slices.Concat(refused, accepted)...), "0 1 map[]", "",
		},
		"request in an outage": {
			pod, remote, slices.Concat(proxyLeg, upstream(silent...), dialed(response(503, "connect failed"))), nil,
			"0 1 map[5xx:1]", "",
		},
		"request that is retried": {
			pod, remote, slices.Concat(proxyLeg, upstream(accepted...), dialed(response(200, ""))),
			ingress(response(503, ""), response(200, "")), "0 1 map[]", "",
		},
		"request denied at ingress": {
			pod, remote, slices.Concat(proxyLeg, upstream(accepted...), dialed(response(403, outcome.DeniedAtBackend))),
			ingress(forbidden), "0 1 map[denied:1]", "",
		},
		"request denied by an older proxy": {
			pod, remote, slices.Concat(proxyLeg, upstream(accepted...), dialed(response(403, ""))),
			ingress(forbidden), "0 1 map[]", "0 0 map[denied:1]",
		},
		"request that only the backend's proxy reads": {
			pod, remote, dialed(accepted...), ingress(forbidden), "1 0 map[]", "0 1 map[denied:1]",
		},
		"TCP through the proxy": {
			pod, remote, slices.Concat(proxyLeg, upstream(accepted...), dialed(forwarded)), ingress(accepted...), "1 0 map[]", "",
		},
		"pod's request to a gateway": {pod, local, dialed(routed), nil, "0 1 map[]", ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				a := NewStore(StoreConfig{Node: "east/a", Capacity: 1})
				b := NewStore(StoreConfig{Node: "west/b", Capacity: 1})
				for store, records := range map[*Store][]Record{a: c.client, b: c.backend} {
					for _, template := range records {
						r := traffic(template)
						r.Source.Who = c.from
						r.Destination.Who = c.to
						if c.from == host {
							r.Source.Identity = identity.Host
						}
						store.Add(r)
					}
				}

				graph := MergeGraphs(graphOf(t, a, 0), graphOf(t, b, 0))
				var service, others, all Tally
				for _, e := range graph.Edges {
					all.Add(e.Tally)
					if e.Service != "" {
						service.Add(e.Tally)
					} else {
						others.Add(e.Tally)
					}
				}
				if got, rest := describeTally(service), describeTally(others); got != c.want || rest != c.rest || all.Attempts() != 1 {
					t.Errorf("the graph has %q and %q, with %d attempts; want %q and %q", got, rest, all.Attempts(), c.want, c.rest)
				}
				if again := MergeGraphs(graph); !reflect.DeepEqual(again, graph) {
					t.Errorf("merged again: %+v, want %+v", again, graph)
				}

				var chart Point
				for _, s := range MergeGraphs(shopGraph(t, a), shopGraph(t, b)).Series {
					chart.Add(s.Points[0])
				}
				if chart.Connections != service.Connections || chart.Requests != service.Requests ||
					chart.Failures != service.Failures.Total() || chart.Bytes != service.Bytes {
					t.Errorf("the chart has %+v, and the graph %+v", chart, service)
				}
			})
		})
	}
}

func describeTally(t Tally) string {
	if t == (Tally{}) {
		return ""
	}
	return fmt.Sprint(t.Connections, t.Requests, maps.Collect(t.Failures.All()))
}
