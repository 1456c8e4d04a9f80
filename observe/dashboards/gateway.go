package dashboards

func gateway() dashboard {
	const (
		selected = `gateway=~"$gateway", route=~"$route"`
		all      = "causeway_gateway_requests_total{" + selected + `, code!="tcp"}`
		errors   = "causeway_gateway_failures_total{" + selected + "}"
		unrouted = `causeway_gateway_requests_total{gateway=~"$gateway", route=""}`
		routed   = "causeway_gateway_requests_total{" + selected + `, route!=""}`
		buckets  = "causeway_gateway_request_duration_seconds_bucket{" + selected + "}"
	)
	return dashboard{
		name: "Gateway", description: "Requests through Gateways and Ingresses.",
		agents: inClusters,
		variables: []variable{
			clusterVariable,
			{name: "gateway", label: "Gateway", query: "label_values(causeway_gateway_requests_total, gateway)"},
			{name: "route", label: "Route", query: `label_values(causeway_gateway_requests_total{gateway=~"$gateway"}, route)`},
		},
		rows: []row{
			section("",
				stat("Requests", requests, "Completed HTTP and gRPC requests.", orZero(rate("", all))),
				stat("Error rate", ratio, failedRequests, share(rate("", errors), rate("", all))).redFrom(0.01),
				stat("Latency p99", seconds, "From the first byte of the request to the last of the response.", quantile(99, "le", buckets)),
				stat("Without a route", requests, "Requests that matched no rule. Run clustermesh gateway explain.", orZero(rate("", unrouted))),
				stat("Open connections", count, "Client connections of all gateways.", orZero("sum(causeway_gateway_connections HERE)")),
				stat("Retries", perSecond, "Requests that the gateway repeated.", orZero(rate("", "causeway_gateway_retries_total{"+selected+"}"))),
			),
			section("Requests",
				graph("By status", requests, "cut means that there was no complete response.", query{rate("code", all), "{{code}}"}).stack().wide(8),
				graph("By route", requests, "The busiest routes. TCP and TLS routes count connections.", query{top(10, rate("route", routed)), "{{route}}"}).wide(8),
				graph("By serving cluster", requests, "From the gateway's cluster to the backend's.",
					query{"sum by (local_cluster, backend_cluster) (rate(causeway_gateway_requests_total{" + selected + `, backend_cluster!=""}[]) WITH_FROM)`, "{{local_cluster}} → {{backend_cluster}}"}).stack().wide(8),
				graph("Error rate by route", ratio, failedRequests, query{top(10, share(rate("route", errors), rate("route", routed))), "{{route}}"}),
				table("Responses by rule", "Requests", count, "Requests in the time range.", top(50, total("route, rule, code", routed))),
			),
			section("Latency",
				latency("All selected routes", "Includes retries.", buckets),
				graph("p99 by route", seconds, "The slowest routes.",
					query{top(10, quantile(99, "le, route", "causeway_gateway_request_duration_seconds_bucket{"+selected+`, route!=""}`)), "{{route}}"}).withExemplars(),
			),
			section("Connections",
				graph("Throughput", bytesRate, "Bodies and TCP payload.",
					query{rate("", "causeway_gateway_sent_bytes_total{"+selected+"}"), "to clients"},
					query{orZero(rate("", "causeway_gateway_received_bytes_total{"+selected+"}")), "from clients"}).wide(8),
				graph("Open connections by node", count, "For all gateways.", query{top(10, "sum by (local_cluster, node) (causeway_gateway_connections WITH_NODE)"), "{{local_cluster}}/{{node}}"}).wide(8),
				graph("Rejected connections", perSecond, "Connections that were closed before any request, such as failed TLS handshakes, for all gateways.",
					query{orZero(rate("", "causeway_gateway_rejected_connections_total")), "all"}, query{rate("reason", "causeway_gateway_rejected_connections_total"), "{{reason}}"}).wide(8),
			),
		},
	}
}
