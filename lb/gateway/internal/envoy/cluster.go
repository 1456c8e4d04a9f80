package envoy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"causeway/lb"
	"causeway/lb/routing"
)

// cluster is a config.cluster.v3.Cluster whose endpoints are a Service's.
type cluster struct {
	// source is the field that names the Service. port may be empty.
	source  *node
	service lb.Name
	port    string
	// settings has everything but the Service port and the weight.
	settings routing.Backend
}

// backend returns the backend for a field that names a cluster. If that refers to
// something unusable, the backend is marked invalid.
func (t *translation) backend(field *node) routing.Backend {
	n := t.lookUp(t.clusterNodes, "Cluster", field)
	if n == nil {
		return routing.Backend{Invalid: "there is no such cluster"}
	}
	name := t.localName(field.text())
	if t.clusters[name] == nil {
		t.clusters[name] = t.cluster(n, name)
	}
	c := t.clusters[name]
	if c.source == nil {
		return routing.Backend{Invalid: "the cluster is rejected"}
	}
	b := c.settings
	port, err := t.portOf(c)
	b.ServicePort = port.ServicePort
	b.Weight = 1
	if err != nil {
		c.source.unresolved("%v", err)
		b.Service, b.Invalid = c.service, err.Error()
	}
	if b.Invalid != "" {
		return routing.Backend{ServicePort: b.ServicePort, Weight: 1, Invalid: b.Invalid, TLS: b.TLS.Placeholder()}
	}
	return b
}

// portOf selects one port of a cluster's Service. Without a port in its name,
// Cilium's cluster mixes the endpoints of all ports.
func (t *translation) portOf(c *cluster) (Port, error) {
	if listed := slices.Compact(slices.Clone(t.backendPorts[c.service])); c.port != "" || len(listed) == 1 {
		return t.Resolver.Port(c.service, cmp.Or(c.port, strings.Join(listed, "")))
	}
	ports, err := t.Resolver.Ports(c.service)
	if err != nil {
		return Port{}, err
	} else if len(ports) == 1 {
		return ports[0], nil
	}
	t.byFrontend = true
	i := slices.IndexFunc(ports, func(p Port) bool { return p.Port == t.frontend.Port })
	if i < 0 {
		i = slices.IndexFunc(ports, func(p Port) bool { return p.Number == t.frontend.Number })
	}
	if i < 0 {
		return Port{}, fmt.Errorf("%s has several ports: name one, as in %[1]s:PORT", c.service)
	}
	c.source.approximate("%s has several ports, so a request goes to the one with the name or number of the port "+
		"that the client used: name one, as in %[1]s:PORT", c.service)
	return ports[i], nil
}

const defaultConnectTimeout = 5 * time.Second

func (t *translation) cluster(n *node, name string) *cluster {
	c := &cluster{}
	if kind := n.get("type"); kind == nil || (kind.value != "EDS" && kind.value != json.Number("3")) {
		cmp.Or(kind, n).complain("only clusters of type EDS, whose endpoints are a Service's, are supported")
		n.skip()
		return c
	}
	n.harmless("type", "alt_stat_name", "metadata", "per_connection_buffer_limit_bytes", "upstream_connection_options",
		"track_cluster_stats", "ignore_health_on_host_removal", "close_connections_on_host_health_failure",
		"dns_lookup_family", "preconnect_policy", "ring_hash_lb_config", "maglev_lb_config")
	n.ignored("use the Service's annotation causeway.io/l7-health", "health_checks")
	n.ignored("the Service's annotations set slow start and the choice of clusters", "round_robin_lb_config",
		"least_request_lb_config", "common_lb_config")
	n.ignored(ownLimits, "max_requests_per_connection")
	n.unsupported("use lb_policy", "load_balancing_policy")

	eds := n.get("eds_cluster_config")
	eds.harmless("eds_config")
	c.source = eds.get("service_name")
	if c.source.text() == "" {
		c.source = n.get("name")
	}
	var err error
	c.service, c.port, err = parseServiceName(c.source.text())
	if !c.source.check(err) {
		c.source = nil
	}

	balancing := &routing.Balancing{
		Name: name, ConnectTimeout: n.get("connect_timeout").duration(defaultConnectTimeout),
		Outliers: outliers(n.get("outlier_detection")),
	}
	policy := n.get("lb_policy").enum("ROUND_ROBIN", "LEAST_REQUEST", "RING_HASH", "RANDOM", "", "MAGLEV")
	balancing.Algorithm = string(algorithms[policy])
	balancing.MaxRequests, balancing.MaxRetries = circuitBreakers(n.get("circuit_breakers"))
	c.settings = routing.Backend{Balancing: balancing, HTTP2: usesHTTP2(n)}
	if c.settings.TLS, err = t.upstreamTLS(n.get("transport_socket")); err != nil {
		c.settings.Invalid = err.Error()
	}
	return c
}

var algorithms = map[string]lb.L7Algorithm{
	"ROUND_ROBIN": lb.RoundRobin, "LEAST_REQUEST": lb.LeastRequest, "RANDOM": lb.Random,
	"RING_HASH": lb.Hashed, "MAGLEV": lb.Hashed,
}

// parseServiceName parses the name under which Cilium publishes endpoints.
func parseServiceName(text string) (service lb.Name, port string, err error) {
	text, port, _ = strings.Cut(text, ":")
	if service, err = parseName(text); err != nil {
		return service, "", errors.New("the name or eds_cluster_config.service_name of a cluster must be " +
			"NAMESPACE/SERVICE or NAMESPACE/SERVICE:PORT")
	}
	return service, strings.TrimPrefix(port, "*"), nil
}

func parseName(text string) (lb.Name, error) {
	parts := strings.Split(text, "/")
	if len(parts) != 2 || parts[0] == "" || parts[1] == "" || len(text) > 63+1+253 {
		return lb.Name{}, errors.New("it must be NAMESPACE/NAME")
	}
	return lb.Name{Namespace: parts[0], Name: parts[1]}, nil
}

const protocolOptionsType = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"

// usesHTTP2 reads a cluster's protocol. By default, Cilium and the proxy both use
// the client's.
func usesHTTP2(cluster *node) bool {
	commonProtocolOptions(cluster.get("common_http_protocol_options"))
	cluster.get("protocol_selection").enum("USE_CONFIGURED_PROTOCOL")
	http2 := explicitProtocol(cluster)
	for _, entry := range cluster.get("typed_extension_protocol_options").entries(8) {
		if entry.name != protocolOptionsType {
			entry.reject("only %s is supported", protocolOptionsType)
			continue
		}
		options := entry.as(protocolOptionsType)
		commonProtocolOptions(options.get("common_http_protocol_options"))
		kind, field := options.needOne("explicit_http_config", "use_downstream_protocol_config", "auto_config")
		switch kind {
		case "explicit_http_config":
			http2 = explicitProtocol(field)
		case "auto_config":
			field.approximate("the backend gets the client's HTTP version, or the one in its port's appProtocol")
			fallthrough
		default:
			protocolTuning(field.get("http_protocol_options"))
			protocolTuning(field.get("http2_protocol_options"))
		}
	}
	return http2
}

func explicitProtocol(n *node) (http2 bool) {
	kind, field := n.oneOf("http2_protocol_options", "http_protocol_options")
	protocolTuning(field)
	if kind == "http_protocol_options" {
		field.approximate("HTTP/2 clients reach the backend over HTTP/2, unless its port's appProtocol is " +
			"causeway.io/http1")
	}
	return kind == "http2_protocol_options"
}

// protocolTuning accepts the options of HTTP/1 or HTTP/2.
func protocolTuning(n *node) {
	for _, field := range n.entries(100) {
		field.approximate("it is ignored: %s", ownLimits)
		field.skip()
	}
}

// outliers reads a config.cluster.v3.OutlierDetection. Without one, Envoy ejects
// no endpoint.
func outliers(n *node) *routing.Outliers {
	if n == nil {
		return &routing.Outliers{}
	}
	n.harmless("max_ejection_time_jitter", "successful_active_health_check_uneject_host")
	const consecutive = "only consecutive failures eject an endpoint"
	for _, name := range []string{
		"enforcing_success_rate", "enforcing_local_origin_success_rate", "enforcing_failure_percentage",
		"enforcing_failure_percentage_local_origin",
	} {
		if n.get(name).number(0, 0, 100) != 0 {
			n.ignored(consecutive, name)
		}
	}
	n.ignored(consecutive, "success_rate_minimum_hosts", "success_rate_request_volume", "success_rate_stdev_factor",
		"failure_percentage_threshold", "failure_percentage_minimum_hosts", "failure_percentage_request_volume")
	threshold := func(count, enforcing string, percent int) int {
		failures := n.get(count).count(5, 0)
		percent = n.get(enforcing).number(percent, 0, 100)
		if percent == 0 {
			return 0
		} else if percent < 100 {
			n.get(enforcing).approximate("it counts as 100")
		}
		return failures
	}
	o := &routing.Outliers{
		Errors:        threshold("consecutive_5xx", "enforcing_consecutive_5xx", 100),
		GatewayErrors: threshold("consecutive_gateway_failure", "enforcing_consecutive_gateway_failure", 0),
		LocalErrors:   threshold("consecutive_local_origin_failure", "enforcing_consecutive_local_origin_failure", 100),
		SplitLocal:    n.get("split_external_local_origin_errors").flag(false),
		Base:          n.get("base_ejection_time").duration(30 * time.Second),
		Interval:      n.get("interval").duration(0),
		MaxPercent:    n.get("max_ejection_percent").number(10, 0, 100),
		AtLeastOne:    n.get("always_eject_one_host").flag(false),
	}
	o.Max = max(n.get("max_ejection_time").duration(300*time.Second), o.Base)
	if !o.SplitLocal {
		o.LocalErrors = 0
	}
	return o
}

// circuitBreakers reads a config.cluster.v3.CircuitBreakers.
func circuitBreakers(n *node) (requests, retries int) {
	const defaultLimit, defaultRetries = 1024, 3
	for _, limits := range n.get("thresholds").list(8) {
		// No route has another priority, and Envoy uses the first entry of each.
		if limits.get("priority").enum("DEFAULT", "HIGH") != "DEFAULT" || requests != 0 {
			limits.skip()
			continue
		}
		limits.harmless("track_remaining", "max_connection_pools")
		requests = limits.get("max_requests").count(defaultLimit, 1)
		retries = limits.get("max_retries").count(defaultRetries, 1)
		if limits.get("retry_budget") != nil {
			limits.ignored("retries are limited only by max_requests", "retry_budget")
			retries = 0
		}
		connections := limits.get("max_connections")
		pending := limits.get("max_pending_requests")
		// Over HTTP/1, each request either has a connection or waits for one.
		open := min(connections.count(defaultLimit, 0)+pending.count(defaultLimit, 0), math.MaxInt32)
		requests = max(min(requests, open), 1)
		for _, field := range []*node{connections, pending} {
			if field.count(defaultLimit, 0) < requests {
				field.approximate("there is no separate limit: at most %d requests are in progress or waiting",
					requests)
			}
		}
	}
	return requests, retries
}
