package envoy

import (
	"time"

	"causeway/lb/routing"
)

const (
	connectionManagerType = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
	networkRBACType       = "envoy.extensions.filters.network.rbac.v3.RBAC"

	defaultStreamIdleTimeout = 5 * time.Minute

	ownLimits = "the proxy has its own connection limits and timeouts"
	ownLogs   = "the proxy has its own access log and traces"
)

// listener translates a config.listener.v3.Listener to a row.
func (t *translation) listener(n *node) (row routing.Route) {
	n.unsupported("a listener can only receive the traffic of a Service", "address", "additional_addresses",
		"internal_listener", "api_listener")
	n.harmless("stat_prefix", "metadata", "drain_type", "traffic_direction", "per_connection_buffer_limit_bytes",
		"socket_options", "tcp_keepalive", "tcp_backlog_size", "enable_reuse_port", "reuse_port",
		"connection_balance_config", "listener_filters_timeout", "continue_on_listener_filters_timeout")
	n.ignored(ownLogs, "access_log")
	for _, filter := range n.get("listener_filters").list(16) {
		filter.harmless("name")
		switch kind, config := filter.need("typed_config").typed(); kind {
		case "envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector",
			"envoy.extensions.filters.listener.http_inspector.v3.HttpInspector", "cilium.BpfMetadata":
			config.skip()
		default:
			filter.reject("listener filter %.128q is not supported", kind)
		}
	}
	chains := n.need("filter_chains").list(maxResources)
	for i, chain := range chains {
		if i > 0 {
			chain.reject("a listener may have only one filter chain")
		} else {
			row = t.filterChain(chain)
		}
	}
	return row
}

func (t *translation) filterChain(n *node) (row routing.Route) {
	n.harmless("name", "metadata")
	n.unsupported("only a Gateway or an Ingress terminates TLS", "transport_socket")
	protocol := n.get("filter_chain_match").get("transport_protocol")
	if protocol != nil && protocol.text() != "raw_buffer" {
		protocol.reject("only raw_buffer is supported")
	}
	var before []routing.Filter
	filters := n.need("filters").list(16)
	for i, filter := range filters {
		filter.harmless("name")
		kind, config := filter.need("typed_config").typed()
		switch last := i == len(filters)-1; {
		case kind == connectionManagerType && last:
			row = t.connectionManager(config, before)
		case kind == networkRBACType && !last:
			config.harmless("stat_prefix")
			config.approximate("a denied client gets 403, where Envoy closes its connection")
			before = append(before, t.rbac(config, true)...)
		case kind == "cilium.NetworkFilter" && !last:
			config.skip()
		case kind == connectionManagerType || kind == networkRBACType || kind == "cilium.NetworkFilter":
			filter.reject("the last filter, and only that, must be the HTTP connection manager")
		default:
			filter.reject("network filter %.128q is not supported", kind)
		}
	}
	return row
}

// connectionManager translates an HttpConnectionManager. before has the filters
// of the connection.
func (t *translation) connectionManager(n *node, before []routing.Filter) routing.Route {
	n.harmless("stat_prefix", "drain_timeout", "delayed_close_timeout", "internal_address_config", "proxy_100_continue",
		"preserve_external_request_id", "stream_error_on_invalid_http_message", "http1_safe_max_connection_duration")
	n.ignored(ownLogs, "access_log", "access_log_options", "tracing")
	n.ignored(ownLimits, "http_protocol_options", "http2_protocol_options", "max_request_headers_kb",
		"request_headers_timeout")
	n.ignored("the backend's Server header is passed on", "server_name")
	n.harmless("server_header_transformation")
	n.off("xff_num_trusted_hops", "add_user_agent", "via", "append_x_forwarded_port", "strip_matching_host_port",
		"strip_trailing_host_dot")
	n.get("forward_client_cert_details").enum("SANITIZE")
	n.get("path_with_escaped_slashes_action").enum("IMPLEMENTATION_SPECIFIC_DEFAULT", "KEEP_UNCHANGED")
	if codec := n.get("codec_type"); codec.enum("AUTO", "HTTP1", "HTTP2") != "AUTO" {
		codec.approximate("clients may use both HTTP/1 and HTTP/2")
	}
	if field := n.get("normalize_path"); !field.flag(true) {
		field.approximate("paths are always normalized")
	}
	if field := n.get("merge_slashes"); field.flag(false) {
		field.approximate("repeated slashes are merged for matching, but may reach the backend")
	}
	if field := n.get("request_timeout"); field.duration(0) != 0 {
		field.approximate("it is ignored: a route's timeout also limits the time to receive the request")
	}
	commonProtocolOptions(n.get("common_http_protocol_options"))
	upgrades(n.get("upgrade_configs"))

	remote := n.get("use_remote_address").flag(false)
	skipAppend := n.get("skip_xff_append").flag(false)
	s := scope{
		idleTimeout: n.get("stream_idle_timeout").duration(defaultStreamIdleTimeout),
		anyPort:     n.get("strip_any_host_port").flag(false),
	}
	if s.anyPort {
		n.get("strip_any_host_port").approximate("the port is ignored in matching, but the backend gets it")
	}
	respond := n.get("always_set_request_id_in_response").flag(false)
	if n.get("generate_request_id").flag(true) {
		s.first = []routing.Filter{{RequestID: &routing.RequestID{Header: "x-request-id", Respond: respond}}}
	}
	s.first = append(s.first, before...)
	s.filters = t.httpFilters(n.need("http_filters"), remote)

	row := routing.Route{Ordered: true, AllFrontends: true, KeepForwarded: !remote || skipAppend}
	kind, config := n.needOne("rds", "route_config")
	if kind == "rds" {
		config.harmless("config_source")
		config = t.lookUp(t.routeConfigs, "RouteConfiguration", config.need("route_config_name"))
	}
	row.Rules = t.routeConfiguration(config, s)
	return row
}

// commonProtocolOptions reads a config.core.v3.HttpProtocolOptions.
func commonProtocolOptions(n *node) {
	n.harmless("idle_timeout")
	n.ignored(ownLimits, "max_headers_count", "max_response_headers_kb")
	n.get("headers_with_underscores_action").enum("ALLOW")
	for _, name := range []string{"max_connection_duration", "max_stream_duration"} {
		if n.get(name).duration(0) != 0 {
			n.ignored(ownLimits, name)
		}
	}
	if n.get("max_requests_per_connection").count(0, 0) != 0 {
		n.ignored(ownLimits, "max_requests_per_connection")
	}
}

// upgrades reads the upgrade_configs of a connection manager or a route.
func upgrades(list *node) {
	for _, n := range list.list(16) {
		n.harmless("upgrade_type")
		if enabled := n.get("enabled"); !enabled.flag(true) {
			enabled.reject("upgrades cannot be disabled")
		}
	}
}
