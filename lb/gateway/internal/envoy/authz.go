package envoy

import (
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

const (
	defaultAuthzTimeout = 200 * time.Millisecond
	// maxAuthzBody is how much of a body the proxy can hold.
	maxAuthzBody = 64 << 10
)

// server returns the backend of an access control, which cannot do without it.
func (t *translation) server(field *node) routing.Backend {
	b := t.backend(field)
	if b.Service.Name != "" && b.Invalid != "" {
		field.reject("%s", b.Invalid)
	}
	return b
}

// extAuthz reads the ext_authz filter.
func (t *translation) extAuthz(n *node) routing.Filter {
	// The proxy has no metadata and no client certificate to send.
	n.harmless("stat_prefix", "validate_mutations", "charge_cluster_response_stats", "emit_filter_state_stats",
		"enable_dynamic_metadata_ingestion", "include_peer_certificate", "include_tls_session",
		"failure_mode_allow_header_add")
	n.off("clear_route_cache", "encode_raw_headers")
	n.get("transport_api_version").enum("AUTO", "", "V3")
	if field := n.get("failure_mode_allow"); field.flag(false) {
		field.approximate("requests are denied while the server fails")
	}
	if field := n.get("filter_enabled"); !field.enabled(true) {
		field.complain("only 100%% is supported: to turn the filter off, set disabled")
	}
	a := &routing.ExternalAuth{
		FailureStatus:  status(n.get("status_on_error"), http.StatusForbidden),
		RequestHeaders: t.names(n.get("allowed_headers")),
	}
	requestBody(n.get("with_request_body"), a)
	switch kind, service := n.needOne("grpc_service", "http_service"); kind {
	case "grpc_service":
		t.grpcAuthorizer(service, a)
	case "http_service":
		t.httpAuthorizer(service, a)
	}
	return routing.Filter{ExternalAuth: a}
}

func (t *translation) grpcAuthorizer(n *node, a *routing.ExternalAuth) {
	n.unsupported("use envoy_grpc, with a cluster", "google_grpc")
	client := n.need("envoy_grpc")
	client.harmless("skip_envoy_headers")
	client.ignored("the proxy sets the authority", "authority")
	a.GRPC, a.Backend = true, t.server(client.need("cluster_name"))
	a.Backend.HTTP2, a.Timeout = true, n.get("timeout").duration(defaultAuthzTimeout)
	checkHeaders(t, n.get("initial_metadata"), a)
}

// checkHeaders reads the headers that are added to the check request.
func checkHeaders(t *translation, n *node, a *routing.ExternalAuth) {
	for _, item := range n.list(maxHeaderEdits) {
		h := t.header(item)
		field := item.get("value")
		value, variables := expandFormat(field, h.Value)
		switch {
		case !variables:
			a.AddHeaders = append(a.AddHeaders, routing.Header{Name: h.Name, Value: value})
		case strings.Contains(h.Value, "$"):
			field.reject(`a value cannot have both "$" and a command operator`)
		default:
			a.VariableHeaders = append(a.VariableHeaders, routing.Header{Name: h.Name, Value: value})
		}
	}
}

func (t *translation) httpAuthorizer(n *node, a *routing.ExternalAuth) {
	server := n.need("server_uri")
	server.harmless("uri") // Envoy does not use it either.
	a.Backend, a.Timeout = t.server(server.need("cluster")), server.get("timeout").duration(defaultAuthzTimeout)
	a.PathPrefix = n.get("path_prefix").text()
	if a.PathPrefix != "" {
		n.get("path_prefix").check(t.CheckPath(a.PathPrefix))
	}
	request := n.get("authorization_request")
	response := n.get("authorization_response")
	a.RequestHeaders = append(a.RequestHeaders, t.names(request.get("allowed_headers"))...)
	checkHeaders(t, request.get("headers_to_add"), a)
	response.harmless("dynamic_metadata_from_headers")
	a.BackendHeaders = t.names(response.get("allowed_upstream_headers"))
	a.AdmittedHeaders = t.names(response.get("allowed_client_headers_on_success"))
	a.DeniedHeaders = t.names(response.get("allowed_client_headers"))
	if a.DeniedHeaders != nil {
		for _, name := range []string{"location", "www-authenticate"} {
			a.DeniedHeaders = append(a.DeniedHeaders, routing.NameMatch{Type: routing.Exact, Value: name})
		}
	}
}

// requestBody reads ext_authz's BufferSettings.
func requestBody(n *node, a *routing.ExternalAuth) {
	n.harmless("pack_as_bytes")
	size := n.need("max_request_bytes")
	a.MaxBody, a.PartialBody = size.count(0, 1), n.get("allow_partial_message").flag(false)
	if a.MaxBody <= maxAuthzBody {
		return
	}
	// Truncating would hide from the server what it expects to check.
	a.MaxBody = maxAuthzBody
	a.PartialBody = false
	size.approximate("a request with a body of more than %d bytes gets 413", maxAuthzBody)
}

// names reads a type.matcher.v3.ListStringMatcher of header names.
func (t *translation) names(n *node) (matches []routing.NameMatch) {
	for _, item := range n.need("patterns").list(maxHeaderEdits) {
		switch m := t.stringMatcher(item); m.kind {
		case "exact":
			matches = append(matches, routing.NameMatch{Type: routing.Exact, Value: strings.ToLower(m.value)})
		case "prefix":
			matches = append(matches, routing.NameMatch{Type: routing.StringPrefix, Value: strings.ToLower(m.value)})
		default:
			m.ignoreCase = true
			matches = append(matches, routing.NameMatch{Type: routing.Regex, Value: m.pattern()})
		}
	}
	return matches
}

func (t *translation) extAuthzPerRoute(n *node, outer []routing.Filter) ([]routing.Filter, bool) {
	settings, disabled := disabledOr(n, "check_settings")
	a := *outer[0].ExternalAuth
	a.Context = maps.Clone(a.Context)
	for _, entry := range settings.get("context_extensions").entries(100) {
		if a.Context == nil {
			a.Context = map[string]string{}
		}
		a.Context[entry.name] = entry.text()
	}
	if body := settings.get("with_request_body"); settings.get("disable_request_body_buffering").flag(false) {
		body.reject("it cannot be combined with disable_request_body_buffering")
		a.MaxBody = 0
		a.PartialBody = false
	} else if body != nil {
		requestBody(body, &a)
	}
	return []routing.Filter{{ExternalAuth: &a}}, disabled
}

// basicAuth reads the basic_auth filter.
func (t *translation) basicAuth(n *node) routing.Filter {
	b := &routing.BasicAuth{Users: t.users(n.need("users")), Forward: true}
	if field := n.get("forward_username_header"); field.text() != "" &&
		field.check(t.CheckHeaderEdit(field.text(), "")) {
		b.UserHeader = strings.ToLower(field.text())
	}
	if field := n.get("authentication_header"); field.text() != "" && strings.ToLower(field.text()) != "authorization" {
		field.reject("only Authorization is supported")
	}
	return routing.Filter{BasicAuth: b}
}

func (t *translation) basicAuthPerRoute(n *node, outer []routing.Filter) ([]routing.Filter, bool) {
	b := *outer[0].BasicAuth
	b.Users = t.users(n.need("users"))
	return []routing.Filter{{BasicAuth: &b}}, false
}

// users adds a row of password hashes, and returns its ID. No object's name has a
// slash.
func (t *translation) users(n *node) routing.ID {
	hashes, err := credentials.ParseHtpasswd(n.data(maxSpec))
	if err != nil && n.get("filename") == nil {
		n.complain("it is not an htpasswd file: %v", err)
	}
	i := slices.IndexFunc(t.Users, func(u routing.Users) bool { return maps.Equal(u.Hashes, hashes) })
	if i < 0 {
		i = len(t.Users)
		id := t.id
		id.Name += "/users-" + strconv.Itoa(i)
		t.Users = append(t.Users, routing.Users{ID: id, Hashes: hashes})
	}
	return t.Users[i].ID
}
