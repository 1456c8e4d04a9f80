// Package flowmetrics counts flow records as Prometheus metrics: Hubble's, with
// its names and label values, and traffic by cluster, Service and policy.
//
// Clients control many label values, so every metric has a limit of series. See
// table.go.
package flowmetrics

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// A metric describes a family whose series are in a table.
type metric struct {
	desc *prometheus.Desc
	name string
	// labels is the number of labels besides the ends'.
	labels int
	ends   bool
	// joined is the number of leading values that form the first label, joined
	// by slashes. It saves a concatenation per record.
	joined int
	// reversed swaps the ends, because Hubble counts a response from its sender.
	reversed bool
}

// endLabels take the place of ENDS. source and destination match Hubble's
// "workload|reserved-identity" context.
var endLabels = []string{
	"source", "source_namespace", "source_workload", "source_cluster",
	"destination", "destination_namespace", "destination_workload", "destination_cluster",
}

func newMetric(name string, labels []string) (m metric, all []string) {
	m = metric{name: name, labels: len(labels), joined: 1}
	if i := slices.Index(labels, "ENDS"); i >= 0 {
		m.labels, m.ends, labels = i, true, slices.Concat(labels[:i], endLabels)
	}
	return m, labels
}

func hubbleMetric(name, help string, labels ...string) metric {
	m, labels := newMetric("hubble_"+name, labels)
	m.desc = prometheus.NewDesc("hubble_"+name, help, labels, nil)
	return m
}

func ownMetric(name, help string, labels ...string) metric {
	m, labels := newMetric("causeway_"+name, labels)
	m.desc = prometheus.NewDesc("causeway_"+name, help, labels, nil)
	return m
}

func (m metric) joining(values int) metric { m.joined = values; return m }
func (m metric) reversing() metric         { m.reversed = true; return m }

// An id selects a metric.
type id uint8

const (
	flowsProcessed id = iota
	drops
	tcpFlags
	icmp
	ports
	httpRequests
	httpDuration
	dnsQueries
	dnsResponses
	dnsResponseTypes
	verdicts
	policyVerdicts
	clusterConnections
	clusterSent
	clusterReceived
	crossingBytes
	zoneBytes
	serviceConnections
	serviceFailures
	serviceSent
	serviceReceived
	externalConnections
	metricCount
)

// No label has a DNS name, because scrapes are not authenticated. Flow records have those.
var metrics = [metricCount]metric{
	flowsProcessed: hubbleMetric("flows_processed_total", "Flows, as Hubble's API returns them.",
		"protocol", "type", "subtype", "verdict", "ENDS"),
	drops: hubbleMetric("drop_total",
		"Dropped packets, and connections, requests and DNS queries that a policy denied.",
		"reason", "protocol", "ENDS"),
	tcpFlags: hubbleMetric("tcp_flags_total", "SYN, SYN-ACK, FIN and RST flags, without retransmissions.",
		"flag", "family", "ENDS"),
	icmp: hubbleMetric("icmp_total", "ICMP messages.", "family", "type", "ENDS"),
	ports: hubbleMetric("port_distribution_total", "Packets to a destination port.",
		"protocol", "port", "ENDS"),
	httpRequests: hubbleMetric("http_requests_total",
		"Completed HTTP and gRPC requests. The status is 0 if there was no response.",
		"method", "protocol", "status", "reporter", "ENDS"),
	httpDuration: hubbleMetric("http_request_duration_seconds", "Latency of HTTP and gRPC requests.",
		"method", "reporter", "ENDS"),
	dnsQueries: hubbleMetric("dns_queries_total", "DNS queries.", "rcode", "qtypes", "ips_returned", "ENDS"),
	dnsResponses: hubbleMetric("dns_responses_total", "DNS responses. The source is the server.",
		"rcode", "qtypes", "ips_returned", "ENDS").reversing(),
	dnsResponseTypes: hubbleMetric("dns_response_types_total",
		"A, AAAA and CNAME records in DNS responses. The source is the server.", "type", "qtypes", "ENDS").reversing(),
	verdicts: hubbleMetric("policy_verdicts_total", "Policy verdicts on connections, requests and DNS queries.",
		"direction", "match", "action", "ENDS"),

	policyVerdicts: ownMetric("policy_verdicts_total",
		"Verdicts by deciding policy, as KIND/NAMESPACE/NAME. A verdict counts for each of its policies.",
		"policy", "action", "ENDS").joining(3),

	clusterConnections: ownMetric("cluster_connections_total",
		"Connections opened from one cluster to another or the same, counted at the client's node.",
		"source_cluster", "destination_cluster"),
	clusterSent: ownMetric("cluster_sent_bytes_total",
		"IP bytes from one cluster to another or the same, counted at the sending node.",
		"source_cluster", "destination_cluster"),
	clusterReceived: ownMetric("cluster_received_bytes_total",
		"IP bytes from one cluster to another or the same, counted at the receiving node.",
		"source_cluster", "destination_cluster"),

	crossingBytes: ownMetric("crossing_bytes_total",
		"IP bytes between nodes in both directions, counted at the client's node. `crossing` is `none`, `zone`, `region` or `unknown`.",
		"service", "crossing", "ENDS").joining(2),
	zoneBytes: ownMetric("zone_bytes_total",
		"IP bytes between nodes from one zone to another or the same, counted at the client's node.",
		"source_region", "source_zone", "destination_region", "destination_zone"),

	serviceConnections: ownMetric("service_connections_total", "Connections to a Service that were balanced at L4, or that a proxy forwards as they are, by their final backend.",
		"service", "ENDS").joining(2),
	serviceFailures: ownMetric("service_connection_failures_total",
		"Connections to a Service that were refused, had no response or were dropped, as the client's node sees them.",
		"service", "reason", "ENDS").joining(2),
	serviceSent: ownMetric("service_sent_bytes_total",
		"IP bytes from a Service's backends to clients, balanced at L4.", "service", "ENDS").joining(2),
	serviceReceived: ownMetric("service_received_bytes_total",
		"IP bytes from clients to a Service's backends, balanced at L4.", "service", "ENDS").joining(2),

	externalConnections: ownMetric("external_connections_total",
		"Connections to hosts outside the mesh, by result: `ok` or the kind of failure.",
		"result", "ENDS"),
}

// These have no series in the table.
var (
	httpResponses = hubbleMetric("http_responses_total", "HTTP and gRPC responses. The source is the server.",
		"method", "protocol", "status", "reporter", "ENDS").reversing()
	lostEvents = hubbleMetric("lost_events_total",
		"Flow records lost in the kernel (`perf_event_ring_buffer`), in a proxy (`observer_events_queue`) or by slow readers (`hubble_ring_buffer`).",
		"source")
	seriesInUse = ownMetric("flow_metric_series", "Series of a metric that is derived from flows.", "metric")
	overflows   = ownMetric("flow_metric_overflows_total",
		"Updates of a metric in which labels became `other` because of a series limit.", "metric")
)

// latencyBounds are Hubble's buckets and two faster ones, in seconds.
var latencyBounds = [...]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}
