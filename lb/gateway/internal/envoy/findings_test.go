package envoy_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/lb/gateway"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/routing"
)

const (
	chainPath   = "spec.resources[0].filter_chains[0]"
	managerPath = chainPath + ".filters[0].typed_config"
	filterPath  = managerPath + ".http_filters[0]"
	hostPath    = "spec.resources[1].virtual_hosts[0]"
	routePath   = hostPath + ".routes[0]"
	clusterPath = "spec.resources[2]"
)

func action(fields string) string {
	return "{match: {prefix: /}, route: {cluster: default/a, " + fields + "}}"
}

func TestFindings(t *testing.T) {
	const differs, closed, ignored = envoyconfig.Differs, envoyconfig.Closed, envoyconfig.Ignored
	edit := func(c config, from, to string) string { return strings.Replace(c.String(), from, to, 1) }
	for _, c := range []struct {
		manifest any
		verdict  envoyconfig.Verdict
		// finding is the start of the first one.
		finding string
	}{
		{config{routes: action("retry_polcy: {}")}, ignored, routePath + ".route.retry_polcy: the field is unknown"},
		{config{routes: action("hedgePolicy: {}")}, ignored, routePath + ".route.hedgePolicy: "},
		{config{routes: action("idle_timeout: 1s, idleTimeout: 2s")}, ignored,
			routePath + ".route.idleTimeout: it repeats"},
		{config{routes: action("timeout: 5m")}, ignored, routePath + ".route.timeout: it must be a duration"},
		{config{routes: action("retry_policy: [5xx]")}, ignored,
			routePath + ".route.retry_policy: it must be an object"},
		{config{routes: action("retry_policy: {retry_on: 5xy}")}, ignored,
			routePath + ".route.retry_policy.retry_on: "},
		{config{routes: action("weighted_clusters: {}")}, ignored,
			routePath + ".route.weighted_clusters: it cannot be combined"},
		{config{routes: action(`regex_rewrite: {pattern: {regex: a}, substitution: '\1'}`)}, ignored,
			routePath + ".route.regex_rewrite.substitution: "},
		{config{routes: `{match: {safe_regex: {regex: "(a{1000}){1000}"}}, ` + toA + "}"}, ignored,
			routePath + ".match.safe_regex.regex: "},
		{config{routes: "{match: {prefix: /}, route: {cluster: default/c}}"}, ignored,
			routePath + ".route.cluster: spec.resources has no Cluster"},
		{config{host: "request_headers_to_add: [{header: {key: a, value: '%START_TIME%'}}]"}, ignored,
			hostPath + ".request_headers_to_add[0].header.value: "},
		{config{host: "request_headers_to_remove: [Content-Length]"}, closed,
			hostPath + ".request_headers_to_remove[0]: "},
		{config{listener: "address: {}"}, ignored, "spec.resources[0].address: "},
		{config{spec: "services: [{name: web, listener: other}]"}, ignored, "spec.services[0].listener: "},
		{config{spec: "services: [{name: web, namespace: other}]"}, ignored, "spec.services[0].namespace: "},
		{config{spec: "services: [{name: missing}]"}, ignored, "spec.services[0]: it is not redirected"},
		{config{cluster: upstreamTLS("tls_certificates: [{}]")}, closed,
			clusterPath + ".transport_socket.typed_config.common_tls_context.tls_certificates: "},
		{edit(config{}, "type: EDS", "type: STRICT_DNS"), ignored, clusterPath + ".type: "},
		{edit(config{}, "http_connection_manager.v3.HttpConnectionManager", "tcp_proxy.v3.TcpProxy"), ignored,
			chainPath + ".filters[0]: "},
		{config{filters: filter("web", "grpc_web.v3.GrpcWeb", "")}, ignored, filterPath + ": HTTP filter"},

		{config{filters: filter("lua", "lua.v3.Lua", "")}, closed, filterPath + ": HTTP filter"},
		{config{filters: filter("wasm", "wasm.v3.Wasm", "")}, closed, filterPath + ": HTTP filter"},
		{config{filters: "{name: mine}"}, closed, filterPath + ": typed_config is required"},
		{config{filters: httpAuthz, cluster: "lb_subset_config: {}"}, closed, clusterPath + ".lb_subset_config: "},
		{config{filters: httpAuthz, spec: "services: [{name: web, port: 80}]"}, closed, "spec.services[0].port: "},
		{config{filters: httpAuthz, spec: "services: {name: web}"}, closed, "spec.services: it must be a list"},
		{config{filters: httpAuthz, spec: "services: [web]"}, closed, "spec.services[0]: it must be an object"},
		{config{filters: httpAuthz, spec: "services: [{name: web, ports: [http]}]"}, closed,
			"spec.services[0].ports[0]: "},
		{config{filters: httpAuthz, host: perFilter("authx", "ext_authz.v3.ExtAuthzPerRoute", "disabled: true")},
			closed, hostPath + ".typed_per_filter_config.authx: "},
		{edit(config{filters: httpAuthz}, "name: default/authz",
			"name: default/authz, eds_cluster_config: {service_name: default/gone}"), closed,
			filterPath + ".typed_config.http_service.server_uri.cluster: Service default/gone does not exist"},
		{config{filters: filter("rbac", "rbac.v3.RBAC",
			"rules: {policies: {p: {permissions: [{any: true}], principals: [{authenticated: {}}]}}}")},
			closed, filterPath + ".typed_config.rules.policies.p.principals[0]: "},
		{config{filters: jwtAuthn(localJWKS), routes: `{match: {safe_regex: {regex: "/a.*"}}, ` + toA + "}"}, closed,
			routePath + ".match: it may overlap"},
		{config{filters: jwtAuthn(localJWKS), routes: "{match: {prefix: /%61pi}, " + toA + "}"}, closed,
			routePath + ".match: it may overlap"},
		{config{cluster: upstreamTLS(""), listener: "address: {}"}, closed, "spec.resources[0].address: "},
		{config{
			host:     "request_headers_to_add: [{header: {key: x-user, value: a}, append_action: OVERWRITE_IF_EXISTS_OR_ADD}]",
			listener: "address: {}",
		}, closed, "spec.resources[0].address: "},
		{config{host: "require_tls: ALL"}, closed, hostPath + ".require_tls: "},
		{config{routes: "{match: {prefix: /admin}, direct_respons: {status: 403}}"}, closed,
			routePath + ": it needs one of"},
		{edit(config{}, "filter_chains: [{", "filter_chains: [{transport_socket: {}, "), closed,
			chainPath + ".transport_socket: "},
		{edit(config{}, "filter_chains: [{", "filter_chains: [{filter_chain_match: {source_type: EXTERNAL}, "), closed,
			chainPath + ".filter_chain_match.source_type: "},

		{config{routes: action("retry_policy: {retry_on: 'unavailable,5xx'}")}, differs,
			routePath + ".route.retry_policy.retry_on: condition unavailable"},
		{config{cluster: "health_checks: [{}]"}, differs, clusterPath + ".health_checks: it is ignored"},
		{config{cluster: "edsClusterConfig: {serviceName: 'default/a:81'}"}, differs,
			clusterPath + ".edsClusterConfig.serviceName: Service default/a has no TCP port 81"},
		{config{cluster: "eds_cluster_config: {service_name: other/a}"}, differs,
			clusterPath + ".eds_cluster_config.service_name: no ReferenceGrant"},
		{config{cluster: upstreamTLS("tls_certificate_sds_secret_configs: [{name: other/key}]")}, differs,
			clusterPath + ".transport_socket.typed_config.common_tls_context." +
				"tls_certificate_sds_secret_configs[0].name: no ReferenceGrant"},
	} {
		report, rows := translate(parse(t, fmt.Sprint(c.manifest)))
		if report.Verdict != c.verdict || len(report.Findings) == 0 ||
			!strings.HasPrefix(report.Findings[0].String(), c.finding) {
			t.Errorf("got %s %v\nwant %s [%s...]", report.Verdict, report.Findings, c.verdict, c.finding)
		}
		if isClosed(rows) != (c.verdict == closed) || (len(rows) == 0) != (c.verdict == ignored) {
			t.Errorf("%s: it %s, but has %d rows, closed: %t", c.finding, c.verdict, len(rows), isClosed(rows))
		}
	}
}

func routesIn(rows []routing.Change) (routes []*routing.Route) {
	for _, row := range rows {
		if row.Route != nil && row.Route.Guards == nil {
			routes = append(routes, row.Route)
		}
	}
	return routes
}

func isClosed(rows []routing.Change) bool {
	return slices.ContainsFunc(routesIn(rows), func(r *routing.Route) bool {
		return r.AllFrontends && r.Rules[0].Closed != nil && r.Rules[0].Closed.Guards
	})
}

func TestEnvoysDefaults(t *testing.T) {
	_, rows := translate(parse(t, config{cluster: "outlier_detection: {}, circuit_breakers: {thresholds: " +
		"[{}]}"}.String()))
	route := routesIn(rows)[0]
	rule := route.Rules[0]
	want(t, "route", fmt.Sprint(route.Ordered, route.AllFrontends, route.KeepForwarded), "true true true")
	want(t, "rule", fmt.Sprint(*rule.Timeout, rule.ResponseTimeout, rule.IdleTimeout, rule.Retry.Attempts), "0s 15s 5m0s 0")
	b := rule.Backends[0].Balancing
	want(t, "cluster", fmt.Sprint(b.Algorithm, " ", b.ConnectTimeout, b.MaxRequests, b.MaxRetries),
		"round_robin 5s 1024 3")
	o := b.Outliers
	want(t, "outliers", fmt.Sprint(o.Errors, o.GatewayErrors, o.LocalErrors, o.Base, o.Max, o.MaxPercent),
		"5 0 0 30s 5m0s 10")
}

func TestPortsOfAClusterWithoutOne(t *testing.T) {
	var services []gateway.Object
	for _, name := range []string{"web", "a"} {
		s := service{name: name}.object()
		s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: "admin", Port: 81})
		services = append(services, s)
	}
	for spec, wanted := range map[string]string{
		"services: [{name: web}]":                                               "differs [http>http admin>admin]",
		"services: [{name: web, ports: [81]}]":                                  "differs [admin>admin]",
		"services: [{name: web}], backendServices: [{name: a, number: ['81']}]": "works [http>admin admin>admin]",
	} {
		report, rows := translate(parse(t, config{spec: spec}.String()), services...)
		var pairs []string
		for _, route := range routesIn(rows) {
			for _, parent := range route.Parents {
				pairs = append(pairs, parent.Service.Port+">"+route.Rules[0].Backends[0].Port)
			}
		}
		want(t, spec, fmt.Sprint(report.Verdict, " ", pairs), wanted)
	}
}

func TestLimits(t *testing.T) {
	many := func(n int, item string) string { return strings.TrimSuffix(strings.Repeat(item+", ", n), ", ") }
	large := "request_headers_to_add: [" + many(50, "{header: {key: a, value: "+strings.Repeat("x", 4000)+"}}") + "]"
	for name, c := range map[string]config{
		"routes":              {routes: many(1001, everything)},
		"regular expressions": {routes: many(501, "{match: {safe_regex: {regex: a}}, "+toA+"}")},
		"inherited settings":  {table: large, routes: many(1000, everything)},
		"the spec":            {table: large, host: large, routes: "{match: {prefix: /}, " + toA + ", " + large + "}"},
		"depth":               {cluster: "a: " + strings.Repeat("[", 100) + strings.Repeat("]", 100)},
		"findings":            {routes: many(500, action("a: b"))},
	} {
		c.filters = httpAuthz
		if report, rows := translate(parse(t, c.String())); !isClosed(rows) || len(report.Findings) > 20 {
			t.Errorf("%s: it %s with %d findings", name, report.Verdict, len(report.Findings))
		}
	}
}

// guardedConfigs have an access control on each route.
func guardedConfigs() []config {
	rich := action(`timeout: 1s, prefix_rewrite: /v1/, retry_policy: {retry_on: 5xx, num_retries: 2,
		per_try_timeout: 0.5s},
		hash_policy: [{cookie: {name: id, ttl: 60s}}], request_mirror_policies: [{cluster: default/b}]`)
	return []config{
		{filters: httpAuthz, routes: rich, cluster: "outlier_detection: {consecutive_5xx: 2}, " + upstreamTLS("")},
		{filters: filter("limit", rateLimitType, tokenBucket(3)),
			cluster: "circuit_breakers: {thresholds: [{max_requests: 2}]}"},
		{filters: jwtAuthn(localJWKS), routes: "{match: {path: /api/cart}, " + toA + "}"},
		{filters: join(filter("cors", "cors.v3.Cors", ""), basicAuth),
			host: "request_headers_to_add: [{header: {key: a, value: b}}]"},
		{filters: filter("rbac", "rbac.v3.RBAC", ""),
			host: perFilter("rbac", "rbac.v3.RBACPerRoute", "rbac: {"+rbacRules("DENY", "10.0.0.0")+"}")},
		{routes: "{match: {prefix: /, headers: [{name: a, string_match: {exact: b}}]}, direct_response: {status: " +
			"403}}"},
	}
}

func TestCamelCaseMeansTheSame(t *testing.T) {
	for _, c := range guardedConfigs() {
		o := parse(t, c.String())
		_, before := translate(o)
		envoyconfig.Fields(o).Spec, _ = json.Marshal(map[string]any{
			"services": []any{map[string]string{"name": "web"}}, "resources": checkAgainstProtos(t, o),
		})
		report, after := translate(o)
		a, _ := json.Marshal(before)
		b, _ := json.Marshal(after)
		// A bucket is named after its field's path.
		plain := func(text []byte) []byte { return bytes.ToLower(bytes.ReplaceAll(text, []byte("_"), nil)) }
		if isClosed(after) || !bytes.Equal(plain(a), plain(b)) {
			t.Errorf("got  %s\nwant %s\n%v", b, a, report.Findings)
		}
	}
}

// slot is a place in a JSON document.
type slot struct {
	value any
	// object has the value under key, unless the value is in a list.
	object map[string]any
	key    string
	set    func(any)
}

func slotsIn(value any) (slots []slot) {
	switch value := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			slots = append(slots, slot{value[key], value, key, func(v any) { value[key] = v }})
			slots = append(slots, slotsIn(value[key])...)
		}
	case []any:
		for i, item := range value {
			slots = append(slots, slot{value: item, set: func(v any) { value[i] = v }})
			slots = append(slots, slotsIn(item)...)
		}
	}
	return slots
}

// mistype makes a mistake that keeps what the author meant in the document.
func mistype(random *rand.Rand, s slot) string {
	switch object, _ := s.value.(map[string]any); random.IntN(5) {
	case 0:
		if s.object != nil {
			delete(s.object, s.key)
			s.object[s.key+"x"] = s.value
			return "misspell " + s.key
		}
	case 1:
		if object != nil {
			object["unknown"] = true
			return "add to " + s.key
		}
	case 2:
		s.set(map[string]any{"nested": s.value})
		return "indent " + s.key
	case 3:
		// Another name or path is valid, and means something else.
		if text, isText := s.value.(string); !isText || s.key == "@type" {
			encoded, _ := json.Marshal(s.value)
			s.set(text + string(encoded))
			return "quote " + s.key
		}
	}
	s.set([]any{s.value})
	return "make a list of " + s.key
}

func TestMistakesNeverOpenAService(t *testing.T) {
	random := rand.New(rand.NewPCG(63, 1))
	for _, c := range guardedConfigs() {
		original := parse(t, c.String())
		for range 150 {
			var spec map[string]any
			json.Unmarshal(envoyconfig.Fields(original).Spec, &spec)
			var mistakes []string
			for range 1 + random.IntN(2) {
				slots := slotsIn(spec["resources"])
				mistakes = append(mistakes, mistype(random, slots[random.IntN(len(slots))]))
			}
			o := original.DeepCopyObject().(gateway.Object)
			envoyconfig.Fields(o).Spec, _ = json.Marshal(spec)
			report, rows := translate(o)
			routes := routesIn(rows)
			open := func(rule routing.Rule) bool { return !(&routing.Route{Rules: []routing.Rule{rule}}).Restricts() }
			if len(routes) != 1 || slices.ContainsFunc(routes[0].Rules, open) {
				t.Fatalf("after %q it %s %v:\n%s", mistakes, report.Verdict, report.Findings,
					envoyconfig.Fields(o).Spec)
			}
		}
	}
}

func TestArbitraryValuesAreHandled(t *testing.T) {
	random := rand.New(rand.NewPCG(63, 2))
	values := []any{nil, true, false, 0, -1, 1e30, 4294967295, "", "*", "0s", "999999999s", "%", "/", "\x00", []any{},
		[]any{nil}, map[string]any{}}
	for _, c := range guardedConfigs() {
		original := parse(t, c.String())
		for range 150 {
			var spec, other any
			json.Unmarshal(envoyconfig.Fields(original).Spec, &spec)
			json.Unmarshal(envoyconfig.Fields(original).Spec, &other)
			slots := slotsIn(spec)
			others := slotsIn(other)
			if s := slots[random.IntN(len(slots))]; random.IntN(3) == 0 {
				s.set(others[random.IntN(len(others))].value)
			} else {
				s.set(values[random.IntN(len(values))])
			}
			o := original.DeepCopyObject().(gateway.Object)
			envoyconfig.Fields(o).Spec, _ = json.Marshal(spec)
			report, rows := translate(o)
			again, sameRows := translate(o)
			if !reflect.DeepEqual(report, again) || !reflect.DeepEqual(rows, sameRows) {
				t.Fatalf("two translations differ: %v and %v", report, again)
			}
			if (report.Verdict == envoyconfig.Works) != (len(report.Findings) == 0) {
				t.Fatalf("it %s with findings %v:\n%s", report.Verdict, report.Findings, envoyconfig.Fields(o).Spec)
			}
		}
	}
}
