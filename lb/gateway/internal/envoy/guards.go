package envoy

import (
	"regexp"
	"slices"
	"strings"
)

// openExtension matches the names and types of the extensions that are known to
// admit every request.
var openExtension = regexp.MustCompile(`^(type\.googleapis\.com/)?(` +
	`envoy\.(extensions\.)?filters\.(http|network|listener)\.(http_connection_manager|tcp_proxy|router|cors|` +
	`compressor|buffer|grpc_stats|grpc_web|health_check|upstream_codec|tls_inspector|http_inspector)(\.[\w.]+)?|` +
	`envoy\.extensions\.(compression|retry|upstreams|path)\.[\w.]+|envoy\.config\.route\.v3\.FilterConfig|` +
	`cilium\.(l7policy|L7Policy|network|NetworkFilter|bpf_metadata|BpfMetadata))$`)

// mentionsGuard finds a filter's name or type, and configuration in a string.
var mentionsGuard = regexp.MustCompile(`envoy\.(extensions\.)?filters\.|direct_?[rR]esponse`)

// mayGuard reports whether a rejected spec may have an access control, or protect requests in
// another way. It assumes nothing about the structure, because any part may be misspelled or misplaced.
func mayGuard(spec *node) bool { return guardsBelow(spec, false) }

// guardsBelow examines a value. In a cluster, only filters can restrict clients.
func guardsBelow(n *node, inCluster bool) bool {
	if n.parent != nil && n.parent.fields != nil {
		switch key := plainKey(n.name); {
		case key == "accesslog" || key == "tracing":
			return false
		case strings.HasSuffix(key, "filters") && hasGuardingFilter(n), !inCluster && isGuardField(key, n), protectsRequests(key, n):
			return true
		}
	}
	switch value := n.value.(type) {
	case tooDeep:
		return true
	case string:
		return mentionsGuard.MatchString(value) && !openExtension.MatchString(value)
	}
	if kind := n.fields["@type"]; kind != nil && kind.value == typePrefix+"envoy.config.cluster.v3.Cluster" {
		inCluster = true
	}
	// A route that neither forwards nor redirects.
	isRoute := n.fields["match"] != nil || (n.parent != nil && n.parent.name == "routes")
	if !inCluster && isRoute && n.fields["route"] == nil && n.fields["redirect"] == nil {
		return true
	}
	for _, field := range n.fields {
		if guardsBelow(field, inCluster) {
			return true
		}
	}
	return slices.ContainsFunc(n.items, func(item *node) bool { return guardsBelow(item, inCluster) })
}

func plainKey(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", "")) }

func isGuardField(key string, n *node) bool {
	switch key {
	case "@type":
		// The content of a resource says more than its type.
		resource := n.parent.parent != nil && n.parent.parent.name == "resources"
		return !resource && !isOpen(n)
	case "requiretls":
		return n.value != "NONE"
	case "filterchainmatch":
		// Cilium's own listeners select plain connections like this.
		protocol := n.fields["transport_protocol"]
		if protocol == nil {
			protocol = n.fields["transportProtocol"]
		}
		plain := len(n.fields) == 1 && protocol != nil && protocol.value == "raw_buffer"
		return n.fields == nil || (len(n.fields) > 0 && !plain)
	case "directresponse", "filterchainmatcher", "ratelimits":
		return !n.isEmptyList()
	}
	return false
}

// protectsRequests reports whether a field encrypts requests, or keeps a client from forging a header.
func protectsRequests(key string, n *node) bool {
	switch key {
	case "transportsocket", "transportsocketmatches", "requestheaderstoremove":
		return !n.isEmptyList()
	case "appendaction":
		action, _ := n.value.(string)
		list := n.parent.parent
		return strings.HasPrefix(action, "OVERWRITE") && list != nil && plainKey(list.name) == "requestheaderstoadd"
	}
	return false
}

func isOpen(n *node) bool {
	if n == nil {
		return false
	}
	text, _ := n.value.(string)
	return openExtension.MatchString(text)
}

// hasGuardingFilter reports whether a list has a filter that neither its name nor
// its type shows to be open.
func hasGuardingFilter(list *node) bool {
	if _, ok := list.value.([]any); !ok {
		return true
	}
	return slices.ContainsFunc(list.items, func(filter *node) bool {
		for _, field := range filter.fields {
			if isOpen(field.fields["@type"]) {
				return false
			}
		}
		return !isOpen(filter.fields["name"])
	})
}
