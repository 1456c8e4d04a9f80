package ingress

import (
	"slices"
	"strings"
)

// This file lists the annotations and directives that are not translated: those
// that need no action, and the replacements of the others.

const noReplacement = "There is no replacement"

// inert lists ingress-nginx's annotations that tune nginx itself, or ask for what
// the proxy does anyway.
var inert = []string{
	"client-body-buffer-size", "proxy-buffer-size", "proxy-buffering", "proxy-buffers-number",
	"proxy-busy-buffers-size", "proxy-max-temp-file-size", "proxy-request-buffering",
	"connection-proxy-header", "proxy-next-upstream-timeout", "service-upstream", "upstream-fail-timeout",
	"upstream-max-fails", "enable-rewrite-log", "http2-push-preload", "preserve-trailing-slash",
	"ssl-prefer-server-ciphers", "proxy-ssl-server-name", "proxy-ssl-verify-depth",
	"session-cookie-conditional-samesite-none", "session-cookie-hash",
	"auth-keepalive", "auth-keepalive-requests", "auth-keepalive-share-vars", "auth-keepalive-timeout",
	// These only qualify another annotation, which is reported if necessary.
	"auth-always-set-cookie", "auth-cache-duration", "auth-request-redirect", "fastcgi-index",
	"fastcgi-params-configmap", "global-rate-limit-ignored-cidrs", "global-rate-limit-key", "global-rate-limit-window",
	"influxdb-host", "influxdb-measurement", "influxdb-port", "influxdb-server-name", "limit-rate-after",
	"modsecurity-transaction-id", "opentelemetry-operation-name", "opentelemetry-trust-incoming-span",
	"opentracing-trust-incoming-span", "proxy-redirect-to", "upstream-hash-by-subset-size",
}

// unsupported describes an annotation that has no effect.
type unsupported struct {
	instead string
	// inert lists the values that need no action, besides an empty one.
	inert []string
}

const (
	useTracing     = "Tracing is configured for all routes, with the proxy's --trace-otlp"
	useFirewall    = "There is no web application firewall: run one as the backend, or behind auth-url"
	useOwnProtocol = "Use the annotation backend-protocol"
	useOwnIngress  = "Give that path an Ingress of its own"
	needsAuthURL   = "It needs the annotation auth-url"
	useAppSettings = noReplacement + ": configure the application with its public URL"
)

var off = []string{"false", "off"}

var unsupportedAnnotations = map[string]unsupported{
	"add-base-url":            {useAppSettings, off},
	"auth-cache-key":          {noReplacement + ": the authorization server is asked for each request", nil},
	"auth-proxy-set-headers":  {needsAuthURL, nil},
	"auth-snippet":            {needsAuthURL, nil},
	"default-backend":         {"Use spec.defaultBackend, and a RoutePolicy's errorPages for errors", nil},
	"enable-access-log":       {"The access log is on or off for all routes", []string{"true"}},
	"enable-global-auth":      {"ingress-nginx's ConfigMap is not read: set auth-url here", off},
	"enable-influxdb":         {"Use the proxy's Prometheus metrics", off},
	"enable-modsecurity":      {useFirewall, off},
	"enable-opentelemetry":    {useTracing, off},
	"enable-opentracing":      {useTracing, off},
	"enable-owasp-core-rules": {useFirewall, off},
	"global-rate-limit":       {"Use limit-rps or a RoutePolicy's rateLimits, which count on each node", []string{"0"}},
	"grpc-backend":            {useOwnProtocol, off},
	"limit-rate":              {noReplacement + " for a bandwidth limit", []string{"0"}},
	"modsecurity-snippet":     {useFirewall, nil},
	"proxy-cookie-domain":     {useAppSettings, off},
	"proxy-cookie-path":       {useAppSettings, off},
	"proxy-http-version":      {noReplacement + ": backends get HTTP/1.1 or HTTP/2", []string{"1.1"}},
	"proxy-redirect-from":     {useAppSettings, []string{"off", "default"}},
	"proxy-ssl-ciphers":       {noReplacement + ": Go's default cipher suites apply", []string{"default"}},
	"proxy-ssl-protocols": {
		noReplacement + ": TLS 1.2 and 1.3 are offered", []string{"tlsv1.2", "tlsv1.2 tlsv1.3", "tlsv1.3 tlsv1.2"},
	},
	"secure-backends":         {useOwnProtocol, off},
	"ssl-ciphers":             {noReplacement + ": Go's default cipher suites apply", nil},
	"stream-snippet":          {"Use a Gateway with a TCPRoute or UDPRoute", nil},
	"upstream-hash-by-subset": {noReplacement + ": each key has one endpoint", off},
	"use-port-in-redirects":   {"Use an HTTPRoute's RequestRedirect filter with a port", off},
}

// oldNginx is the prefix that ingress-nginx had at first. Charts still set both.
const oldNginx = "ingress.kubernetes.io/"

// needsNoAction reports whether an unread annotation can stay as it is.
func (t *translation) needsNoAction(key string) bool {
	value := strings.ToLower(strings.TrimSpace(t.Annotations[key]))
	if name, ok := strings.CutPrefix(key, nginx); ok {
		u, known := unsupportedAnnotations[name]
		return slices.Contains(inert, name) || (known && (value == "" || slices.Contains(u.inert, value)))
	}
	if name, ok := strings.CutPrefix(key, oldNginx); ok {
		current, has := t.Annotations[nginx+name]
		return (has && current == t.Annotations[key]) || slices.Contains(inert, name)
	}
	return key == "nginx.org/websocket-services"
}

// inertDirectives tune nginx itself. The proxy has no timeout unless an annotation
// sets one, and ingress-nginx overrides or rejects a snippet's client_max_body_size.
var inertDirectives = []string{
	"proxy_buffering", "proxy_buffers", "proxy_buffer_size", "proxy_busy_buffers_size", "proxy_request_buffering",
	"proxy_max_temp_file_size", "proxy_temp_file_write_size", "proxy_headers_hash_max_size",
	"proxy_headers_hash_bucket_size", "grpc_buffer_size", "client_body_buffer_size", "client_header_buffer_size",
	"large_client_header_buffers", "http2_max_field_size", "http2_max_header_size", "client_max_body_size",
	"proxy_connect_timeout", "proxy_read_timeout", "proxy_send_timeout", "grpc_connect_timeout", "grpc_read_timeout",
	"grpc_send_timeout", "send_timeout", "client_body_timeout", "client_header_timeout",
	"keepalive_timeout", "keepalive_requests", "proxy_socket_keepalive", "grpc_socket_keepalive", "tcp_nodelay",
	"tcp_nopush", "sendfile", "chunked_transfer_encoding", "proxy_http_version", "proxy_ssl_server_name",
	"proxy_pass_header", "proxy_cache_bypass", "proxy_no_cache", "port_in_redirect", "absolute_redirect",
	"server_tokens", "access_log", "error_log", "log_not_found", "rewrite_log",
	"gzip_comp_level", "gzip_disable", "gzip_http_version", "gzip_min_length", "gzip_proxied", "gzip_types",
	"gzip_vary", "brotli_comp_level", "brotli_min_length", "brotli_types",
}

// inertWhenOff lists the directives whose argument "off" needs no action.
var inertWhenOff = []string{
	"proxy_redirect", "proxy_cache", "proxy_intercept_errors", "gzip", "brotli", "expires", "modsecurity",
	"underscores_in_headers",
}

func isInertDirective(d directive) bool {
	return slices.Contains(inertDirectives, d.name) ||
		(slices.Contains(inertWhenOff, d.name) && slices.Equal(d.args, []string{"off"}))
}

// ignoredDirectives cannot expose a backend, but their effect is lost.
var ignoredDirectives = map[string]string{
	"gzip":                   "Use a RoutePolicy's compression",
	"brotli":                 "Use a RoutePolicy's compression, which has zstd and gzip",
	"expires":                "Set Cache-Control with more_set_headers",
	"underscores_in_headers": "Use the annotation " + underscores,
	"ignore_invalid_headers": "Use the annotation " + underscores,
}

// replacements are by the start of a directive's name. The first match applies.
var replacements = []struct {
	prefixes []string
	instead  string
}{
	{[]string{"allow", "deny"}, "Use the annotations allowlist-source-range and denylist-source-range"},
	{[]string{"auth_basic"}, "Use the annotations auth-type and auth-secret"},
	{[]string{"auth_request"}, "Use the annotations auth-url and auth-response-headers"},
	{[]string{"error_page", "proxy_intercept_errors"}, "Use a RoutePolicy's errorPages"},
	{[]string{"if", "set"}, "Use an HTTPRoute's matches on paths, methods, headers and query parameters"},
	{[]string{"limit_conn", "limit_req"}, "Use the annotations limit-connections and limit-rps"},
	{[]string{"limit_except"}, "Use an HTTPRoute's method matches"},
	{[]string{"location"}, useOwnIngress + ", or use server-snippet if it only denies or returns"},
	{[]string{"mirror"}, "Use the annotation mirror-target"},
	{[]string{"modsecurity"}, useFirewall},
	{[]string{"more_", "add_header", "proxy_hide_header"}, "Put it in the annotation configuration-snippet"},
	{[]string{"proxy_cookie_", "proxy_redirect", "sub_filter"}, useAppSettings},
	{[]string{"proxy_pass", "grpc_pass"}, "Use a backend, which may be an ExternalName Service"},
	{[]string{"proxy_ssl_", "grpc_ssl_"}, "Use the proxy-ssl annotations"},
	{[]string{"return"}, "Use the annotation permanent-redirect, or a RoutePolicy's directResponse"},
	{
		[]string{"rewrite"},
		"Use the annotations rewrite-target and permanent-redirect, or an HTTPRoute's URLRewrite and RequestRedirect",
	},
	{[]string{"ssl_client_", "ssl_verify_", "ssl_crl"}, "Use the auth-tls annotations"},
}

func insteadOfDirective(name string) string {
	if strings.Contains(name, "_by_lua") {
		return "Lua does not run: move access checks to a server behind auth-url"
	}
	for _, r := range replacements {
		if hasAnyPrefix(name, r.prefixes...) {
			return r.instead
		}
	}
	return noReplacement
}
