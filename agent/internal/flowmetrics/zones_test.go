package flowmetrics

import (
	"testing"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/flow"
)

func TestZonesCountEachByteOnce(t *testing.T) {
	client := identity.Locality{Region: "eu", Zone: "a", ZoneID: "az1"}
	var records []*flow.Record
	add := func(server identity.Locality, change func(*flow.Record)) {
		for _, r := range append(connection(flow.Egress), connection(flow.Ingress)...) {
			r.Source.Locality = client
			r.Destination.Locality = server
			change(r)
			records = append(records, r)
		}
	}
	far := identity.Locality{Region: "us", Zone: "a"}
	for _, server := range []identity.Locality{client, {Region: "eu", Zone: "a", ZoneID: "az2"}, far, {}} {
		add(server, func(*flow.Record) {})
	}
	// Of a proxied connection's two legs, only the second leaves the node.
	add(far, func(r *flow.Record) { r.Verdict = flow.Redirected })
	add(far, func(r *flow.Record) {
		r.Service = &flow.Service{Name: lb.Name{Namespace: "shop", Name: "web"}, Upstream: true}
	})
	add(client, func(r *flow.Record) { r.Destination.Cluster = "east" }) // on the same node
	all := scrape(t, counted(DefaultSeries, records...))
	for selector, want := range map[string]float64{
		"crossing_bytes_total,service=shop/web,crossing=none":    1100,
		"crossing_bytes_total,service=shop/web,crossing=zone":    1100,
		"crossing_bytes_total,service=shop/web,crossing=region":  2200,
		"crossing_bytes_total,service=shop/web,crossing=unknown": 1100,
		"zone_bytes_total,source_zone=az1,destination_zone=az2":  100,
		"zone_bytes_total,source_zone=az2,destination_zone=az1":  1000,
		"zone_bytes_total": 5500,
	} {
		if got, _ := all.sum("causeway_" + selector); got != want {
			t.Errorf("%s = %v, want %v", selector, got, want)
		}
	}
}
