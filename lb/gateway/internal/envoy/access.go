package envoy

import (
	"net/http"
	"net/netip"
	"time"

	"causeway/lb/routing"
)

// status reads a type.v3.HttpStatus. Its code is an enum whose names are the
// reason phrases without spaces.
func status(n *node, otherwise int) int {
	code := n.need("code")
	if code == nil {
		return otherwise
	}
	name, isName := code.value.(string)
	if !isName {
		return code.number(otherwise, 400, 599)
	}
	if number, known := statusNames[name]; known {
		code.skip()
		return number
	}
	code.reject("it must be the name or number of a status from 400 to 599")
	return otherwise
}

var statusNames = map[string]int{
	"BadRequest": 400, "Unauthorized": 401, "PaymentRequired": 402, "Forbidden": 403, "NotFound": 404,
	"MethodNotAllowed": 405, "NotAcceptable": 406, "ProxyAuthenticationRequired": 407, "RequestTimeout": 408,
	"Conflict": 409, "Gone": 410, "LengthRequired": 411, "PreconditionFailed": 412, "PayloadTooLarge": 413,
	"URITooLong": 414, "UnsupportedMediaType": 415, "RangeNotSatisfiable": 416, "ExpectationFailed": 417,
	"MisdirectedRequest": 421, "UnprocessableEntity": 422, "Locked": 423, "FailedDependency": 424,
	"UpgradeRequired": 426, "PreconditionRequired": 428, "TooManyRequests": 429, "RequestHeaderFieldsTooLarge": 431,
	"InternalServerError": 500, "NotImplemented": 501, "BadGateway": 502, "ServiceUnavailable": 503,
	"GatewayTimeout": 504, "HTTPVersionNotSupported": 505, "VariantAlsoNegotiates": 506, "InsufficientStorage": 507,
	"LoopDetected": 508, "NotExtended": 510, "NetworkAuthenticationRequired": 511,
}

// rateLimit reads a LocalRateLimit. Each has one bucket in each proxy.
func (t *translation) rateLimit(n *node) []routing.Filter {
	const minInterval, maxRefill = 50 * time.Millisecond, 10 * 365 * 24 * time.Hour
	n.harmless("stat_prefix", "always_consume_default_token_bucket", "max_dynamic_descriptors", "vh_rate_limits")
	n.off("local_rate_limit_per_downstream_connection", "stage")
	n.unsupported("give each route a token_bucket of its own, or use a RoutePolicy", "descriptors", "rate_limits")
	n.ignored("the proxy adds no such headers", "request_headers_to_add_when_not_enforced")
	if field := n.get("enable_x_ratelimit_headers"); field.enum("OFF", "DRAFT_VERSION_03") != "OFF" {
		field.approximate("a rejection has Retry-After, but there are no X-RateLimit headers")
	}
	if field := n.get("rate_limited_as_resource_exhausted"); field.flag(false) {
		field.approximate("gRPC clients get the code that corresponds to the HTTP status")
	}
	limit := &routing.RateLimit{Status: status(n.get("status"), http.StatusTooManyRequests), Shared: true}
	for _, item := range n.get("response_headers_to_add").list(10) {
		appendAction(item) // The response has no other headers.
		limit.ResponseHeaders = append(limit.ResponseHeaders, t.fixedHeader(item.need("header")))
	}
	enabled := n.get("filter_enabled").enabled(false)
	enforced := n.get("filter_enforced").enabled(false)
	bucket := n.get("token_bucket")
	if bucket == nil {
		return nil
	}
	size := bucket.get("max_tokens").count(0, 0)
	limit.Requests = bucket.get("tokens_per_fill").count(1, 1)
	limit.Burst = size - 1
	limit.Per, limit.Bucket = bucket.need("fill_interval").duration(time.Second), t.id.String()+" "+bucket.path()
	switch each := limit.Per / time.Duration(limit.Requests); {
	case limit.Per < minInterval:
		bucket.get("fill_interval").reject("it must be at least 0.05s")
	case each > 0 && time.Duration(size) > maxRefill/each:
		bucket.complain("filling it would take more than 10 years")
	case !enabled || !enforced:
		n.approximate("as in Envoy, it limits nothing unless filter_enabled and filter_enforced are both 100%%")
	case size == 0:
		return []routing.Filter{{Respond: &routing.Respond{Status: limit.Status}}}
	default:
		return []routing.Filter{{RateLimit: limit}}
	}
	return nil
}

var everyAddress = []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}

// rbac reads an RBAC filter whose policies depend only on the client's address.
// With remote, Envoy does not take that from X-Forwarded-For.
func (t *translation) rbac(n *node, remote bool) []routing.Filter {
	n.harmless("rules_stat_prefix", "shadow_rules", "shadow_matcher", "shadow_rules_stat_prefix",
		"track_per_rule_stats")
	rules := n.get("rules")
	action := rules.get("action").enum("ALLOW", "DENY", "LOG")
	if rules == nil || action == "LOG" {
		rules.skip()
		return nil
	}
	var cidrs []netip.Prefix
	for _, policy := range rules.get("policies").entries(100) {
		for _, permission := range policy.need("permissions").list(100) {
			if !permission.get("any").flag(false) {
				permission.reject(`only "any: true" is supported: put the policy in a route's typed_per_filter_config`)
			}
		}
		cidrs = append(cidrs, principals(policy.need("principals"), remote)...)
	}
	switch {
	case action == "ALLOW" && len(cidrs) > 0:
		return []routing.Filter{{Sources: &routing.Sources{Allow: cidrs}}}
	case action == "ALLOW":
		cidrs = everyAddress
	case len(cidrs) == 0:
		return nil
	}
	return []routing.Filter{{Sources: &routing.Sources{Deny: cidrs}}}
}

func principals(list *node, remote bool) (cidrs []netip.Prefix) {
	for _, n := range list.list(1000) {
		switch kind, field := n.oneOf("any", "direct_remote_ip", "source_ip", "remote_ip", "or_ids"); kind {
		case "":
			n.reject("only any, direct_remote_ip, remote_ip, source_ip and or_ids are supported")
		case "any":
			cidrs = append(cidrs, everyAddress...)
			if !field.flag(false) {
				field.reject("it must be true")
			}
		case "or_ids":
			cidrs = append(cidrs, principals(field.need("ids"), remote)...)
		default:
			cidrs = append(cidrs, cidrRange(field))
			if kind == "remote_ip" && !remote {
				field.complain("without use_remote_address, Envoy takes this address from X-Forwarded-For: " +
					"set that, or use direct_remote_ip")
			}
		}
	}
	return cidrs
}

// cidrRange reads a config.core.v3.CidrRange.
func cidrRange(n *node) netip.Prefix {
	field := n.need("address_prefix")
	address, err := netip.ParseAddr(field.text())
	if err != nil || address.Zone() != "" || address.Is4In6() {
		field.reject("it must be an IPv4 or IPv6 address")
	}
	if n.get("prefix_len") == nil {
		n.approximate("as in Envoy, it matches every address, because prefix_len is not set")
	}
	return netip.PrefixFrom(address, n.get("prefix_len").number(0, 0, address.BitLen())).Masked()
}
