package envoy

import (
	"slices"
	"strings"

	"causeway/lb/routing"
)

const (
	httpFilterPrefix = "envoy.extensions.filters.http."
	routerType       = httpFilterPrefix + "router.v3.Router"
	corsPolicyType   = httpFilterPrefix + "cors.v3.CorsPolicy"
)

// httpFilter is an item of http_filters, as it applies in one scope.
type httpFilter struct {
	name     string
	disabled bool
	// byPath lists what it does. The first entry that matches applies, and the last
	// one matches any path.
	byPath []pathFilters
	// perRoute is the type of its entries in typed_per_filter_config, and override
	// reads one. outer is what the filter does in the enclosing scope.
	perRoute string
	override func(config *node, outer []routing.Filter) (filters []routing.Filter, disabled bool)
}

type pathFilters struct {
	path    routing.Match
	filters []routing.Filter
}

func everywhere(filters ...routing.Filter) []pathFilters { return []pathFilters{{filters: filters}} }

// httpFilters reads a connection manager's filters. remote is use_remote_address.
func (t *translation) httpFilters(list *node, remote bool) (filters []httpFilter) {
	items := list.list(32)
	compressors := 0
	for i, n := range items {
		n.harmless("is_optional")
		name := n.need("name").text()
		disabled := n.get("disabled").flag(false)
		kind, config := n.get("typed_config").typed()
		if config == nil && name == "envoy.filters.http.router" {
			kind = routerType
		} else {
			n.need("typed_config")
		}
		f, supported := t.httpFilter(kind, config, remote)
		switch {
		case !supported && config != nil:
			n.reject("HTTP filter %.128q is not supported", kind)
		case supported && (kind == routerType) != (i == len(items)-1):
			n.complain("the last filter, and only that, must be the router")
		case strings.HasSuffix(kind, ".Compressor"):
			compressors++
			if compressors > 1 {
				n.approximate("it replaces the earlier compressor")
			}
		}
		f.name = name
		f.disabled = disabled
		filters = append(filters, f)
	}
	return filters
}

func (t *translation) httpFilter(kind string, n *node, remote bool) (f httpFilter, supported bool) {
	f.byPath = everywhere()
	switch strings.TrimPrefix(kind, httpFilterPrefix) {
	case "router.v3.Router":
		n.harmless("dynamic_stats", "start_child_span", "suppress_envoy_headers",
			"suppress_grpc_request_failure_code_stats")
		n.ignored(ownLogs, "upstream_log", "upstream_log_options")
	case "grpc_stats.v3.FilterConfig", "cilium.L7Policy":
		n.skip() // Network policies apply in any case.
	case "cors.v3.Cors":
		f.perRoute = corsPolicyType
		f.override = t.corsPolicy
	case "local_ratelimit.v3.LocalRateLimit":
		f.byPath = everywhere(t.rateLimit(n)...)
		f.perRoute = kind
		f.override = func(n *node, _ []routing.Filter) ([]routing.Filter, bool) { return t.rateLimit(n), false }
	case "rbac.v3.RBAC":
		f.byPath = everywhere(t.rbac(n, remote)...)
		f.perRoute = kind + "PerRoute"
		f.override = func(n *node, _ []routing.Filter) ([]routing.Filter, bool) {
			return t.rbac(n.get("rbac"), remote), false
		}
	case "ext_authz.v3.ExtAuthz":
		f.byPath = everywhere(t.extAuthz(n))
		f.perRoute = kind + "PerRoute"
		f.override = t.extAuthzPerRoute
	case "jwt_authn.v3.JwtAuthentication":
		f = t.jwtAuthn(n)
	case "basic_auth.v3.BasicAuth":
		f.byPath = everywhere(t.basicAuth(n))
		f.perRoute = kind + "PerRoute"
		f.override = t.basicAuthPerRoute
	case "compressor.v3.Compressor":
		f.byPath = everywhere(compressor(n)...)
		f.perRoute = kind + "PerRoute"
		f.override = compressorPerRoute
	case "buffer.v3.Buffer":
		f.byPath = everywhere(buffer(n))
		f.perRoute = kind + "PerRoute"
		f.override = bufferPerRoute
	default:
		return f, false
	}
	return f, true
}

// overrideFilters applies a level's typed_per_filter_config.
func (t *translation) overrideFilters(filters []httpFilter, configs *node) []httpFilter {
	for _, entry := range configs.entries(32) {
		filters = slices.Clone(filters)
		kind, config := entry.typed()
		disabled := false
		if kind == "envoy.config.route.v3.FilterConfig" {
			config.harmless("is_optional")
			disabled = config.get("disabled").flag(false)
			if disabled {
				config.harmless("config")
			}
			// An empty config only enables the filter.
			config = config.get("config")
			if disabled || !config.isObject() || len(config.fields) == 0 {
				config = nil
			}
			kind, config = config.typed()
		}
		found := false
		for i := range filters {
			if f := &filters[i]; f.name == entry.name {
				found = true
				f.disabled = disabled
				if config != nil && (f.override == nil || kind != f.perRoute) {
					entry.reject("type %.128q does not configure this filter", kind)
				} else if config != nil {
					f.apply(config)
				}
			}
		}
		if !found {
			entry.reject("http_filters has no filter of this name")
		}
	}
	return filters
}

func (f *httpFilter) apply(config *node) {
	var filters []routing.Filter
	filters, f.disabled = f.override(config, f.byPath[len(f.byPath)-1].filters)
	if !f.disabled {
		f.byPath = everywhere(filters...)
	}
}

// overrideCORS applies the deprecated cors field of a virtual host or route.
func (t *translation) overrideCORS(filters []httpFilter, policy *node) []httpFilter {
	if policy == nil {
		return filters
	}
	i := slices.IndexFunc(filters, func(f httpFilter) bool { return f.perRoute == corsPolicyType })
	if i < 0 {
		policy.approximate("it has no effect, because http_filters has no CORS filter")
		policy.skip()
		return filters
	}
	filters = slices.Clone(filters)
	disabled := filters[i].disabled
	filters[i].apply(policy)
	filters[i].disabled = filters[i].disabled || disabled
	return filters
}

// disabledOr reads a per-route configuration that either has "disabled: true" or
// another field, which it returns.
func disabledOr(n *node, other string) (field *node, disabled bool) {
	kind, field := n.needOne("disabled", other)
	if kind != "disabled" {
		return field, false
	}
	disabled = field.flag(false)
	if !disabled {
		field.reject("it must be true, or be left out")
	}
	return nil, disabled
}
