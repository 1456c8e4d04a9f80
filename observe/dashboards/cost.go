package dashboards

import "fmt"

func cost() dashboard {
	const (
		all    = "causeway_crossing_bytes_total"
		billed = all + `{crossing=~"zone|region"}`
		zones  = "source_region, source_zone, destination_region, destination_zone"
	)
	crossing := func(what string) string { return all + `{crossing="` + what + `"}` }
	// The inner sums keep the crossing, or else "or" would drop one of the prices.
	priced := func(by string) string {
		return fmt.Sprintf("sum by (%s) ((%s) * $zone_price or (%s) * $region_price) / 1e9",
			by, total(by+", crossing", crossing("zone")), total(by+", crossing", crossing("region")))
	}
	bytes := func(what string) string { return orZero("sum(" + total("crossing", crossing(what)) + ")") }
	return dashboard{
		name: "Cost", description: "Traffic between zones and regions, and what it costs at your prices.",
		agents: inClusters,
		variables: []variable{
			clusterVariable,
			{name: "zone_price", label: "Price per GB between zones", text: "0.02"},
			{name: "region_price", label: "Price per GB between regions", text: "0.02"},
		},
		rows: []row{
			section("",
				stat("Estimated cost", dollars, "For the connections of the selected clusters' clients in the time range, without tunnel overhead and transit hops.",
					orZero("sum("+priced("source_cluster")+")")).wide(6),
				stat("Between zones", size, "Bytes between the zones of a region, in both directions.", bytes("zone")).wide(6),
				stat("Between regions", size, "Bytes between regions, in both directions.", bytes("region")).wide(6),
				stat("Unknown", size, "Bytes without a price: a node has no zone, or kube-proxy chose the backend.", bytes("unknown")).wide(6),
			),
			section("Ranking",
				table("Cost by Service", "Cost", dollars, "The row without a Service is traffic to pod and node IPs.", top(50, priced("service"))),
				table("Cost by client", "Cost", dollars, "By the workload that opened the connections.", top(50, priced("source_cluster, source, service"))),
			),
			section("Traffic",
				graph("Throughput by crossing", bytesRate, "Traffic between nodes. none stays in its zone.", query{rate("crossing", all), "{{crossing}}"}).stack(),
				graph("Billed throughput by Service", bytesRate, "The Services with the most traffic between zones or regions.",
					query{top(10, rate("service, crossing", billed)), "{{service}} ({{crossing}})"}),
				table("Data by pair of zones", "Sent", size, "Bytes in the time range, for prices that depend on the direction.", total(zones, "causeway_zone_bytes_total")).wide(columns),
			),
		},
	}
}
