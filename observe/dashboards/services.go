package dashboards

// failedRequests describes the requests that package flow counts as failures.
const failedRequests = "Requests that were denied, abandoned or truncated, or got a 5xx status or a gRPC server error."

func services() dashboard {
	const (
		known    = `__name__=~"causeway_service_backends|causeway_service_connections_total|causeway_service_connection_failures_total|causeway_l7_requests_total"`
		selected = `service=~"$namespace/.*", service=~"$service"`
		all      = "causeway_l7_requests_total{" + selected + "}"
		errors   = "causeway_l7_failures_total{" + selected + "}"
		buckets  = "causeway_l7_request_duration_seconds_bucket{" + selected + "}"
		opened   = "causeway_service_connections_total{" + selected + "}"
		failures = "causeway_service_connection_failures_total{" + selected + "}"
		byKind   = "causeway_service_results_total{" + selected + `, result!="ok"}`
		backends = "max by (service, backend_cluster) (causeway_service_backends{" + selected + "} HERE)"
		callers  = `{destination_namespace=~"$namespace", reporter="client"}`
	)
	return dashboard{
		name: "Services", description: "Where each Service is served from, and its traffic as the clients' nodes see it.",
		agents: inClusters,
		variables: []variable{
			{name: "cluster", label: "Client cluster", query: clusterVariable.query},
			{name: "namespace", label: "Namespace", query: "label_values({" + known + "}, service)", regex: `/^([^\/]+)\//`},
			{name: "service", label: "Service", query: "label_values({" + known + `, service=~"$namespace/.*"}, service)`},
		},
		rows: []row{
			section("",
				stat("Without backends", count, "Global Services that have no active backend in any cluster.", orZero("count(sum by (service) ("+backends+") == 0)")).redFrom(1),
				stat("Requests", requests, "Requests to Services that are balanced at L7.", orZero(rate("", all))),
				stat("Error rate", ratio, failedRequests, share(rate("", errors), rate("", all))).redFrom(0.01),
				stat("Latency p99", seconds, "From the first byte of the request to the last of the response.", quantile(99, "le", buckets)),
				stat("Connections", perSecond, "New connections to Services that are balanced at L4.", orZero(rate("", opened))),
				stat("Failed connections", perSecond, "Connections that were refused, had no response or were dropped.", orZero(rate("", failures))).redFrom(0.01),
			),
			section("Failures",
				graph("By kind", perSecond, "Failed connections and requests. Run clustermesh observe --failure KIND to see each one.",
					query{rate("result", byKind), "{{result}}"}).stack(),
				graph("By Service", ratio, "The share of connections and requests that failed.",
					query{top(10, share(rate("service", byKind), rate("service", "causeway_service_results_total{"+selected+"}"))), "{{service}}"}),
			),
			section("Serving clusters",
				graph("Active backends", count, "Backends of global Services that get new connections.", query{top(20, backends), "{{service}} in {{backend_cluster}}"}).wide(8),
				graph("Requests by serving cluster", requests, "A shift between clusters is a failover or a change of weights.",
					query{"sum by (local_cluster, backend_cluster) (rate(causeway_l7_requests_total{" + selected + `, backend_cluster!=""}[]) WITH_FROM)`, "{{local_cluster}} → {{backend_cluster}}"}).stack().wide(8),
				graph("Connections by serving cluster", perSecond, "A shift between clusters is a failover or a change of affinity.",
					query{rate("source_cluster, destination_cluster", opened), "{{source_cluster}} → {{destination_cluster}}"}).stack().wide(8),
			),
			section("Requests (L7)",
				graph("Requests by status", requests, "cut means that there was no complete response.", query{rate("code", all), "{{code}}"}).stack(),
				graph("Error rate by Service", ratio, failedRequests, query{top(10, share(rate("service", errors), rate("service", all))), "{{service}}"}),
				latency("Latency", "Includes retries.", buckets),
				graph("Retries and ejections", perSecond, "Requests that the proxy repeated, and backends that it ejected as outliers.",
					query{rate("backend_cluster", "causeway_l7_retries_total{"+selected+`, backend_cluster!=""}`), "retries in {{backend_cluster}}"},
					query{rate("backend_cluster", "causeway_l7_ejections_total{"+selected+"}"), "ejections in {{backend_cluster}}"}),
			),
			section("Connections (L4)",
				graph("Throughput by Service", bytesRate, "IP bytes between clients and backends.",
					query{top(10, rate("service", "causeway_service_sent_bytes_total{"+selected+"}")), "{{service}} to clients"},
					query{top(10, rate("service", "causeway_service_received_bytes_total{"+selected+"}")), "{{service}} from clients"}).wide(8),
				graph("Failed connections", perSecond, "By Service and cause.", query{top(10, rate("service, reason", failures)), "{{service}} {{reason}}"}).wide(8),
				table("Top clients", "Connections", count, "Connections in the time range.", top(20, total("service, source, source_cluster", opened))).wide(8),
			),
			section("Requests by workload, for the whole namespace",
				graph("Requests", requests, "From client workloads to the workloads of the selected namespaces.",
					query{top(10, rate("source, destination, destination_cluster", "hubble_http_requests_total"+callers)), "{{source}} → {{destination}} in {{destination_cluster}}"}),
				graph("Latency p99", seconds, "By the workload that served the request. Each dot is a sampled request and links to its trace.",
					query{quantile(99, "le, destination, destination_cluster", "hubble_http_request_duration_seconds_bucket"+callers), "{{destination}} in {{destination_cluster}}"}).withExemplars(),
			),
		},
	}
}
