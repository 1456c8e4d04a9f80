package envoy_test

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"causeway/lb/gateway/envoyconfig"
)

const rateLimitType = "local_ratelimit.v3.LocalRateLimit"

func tokenBucket(tokens int) string {
	return fmt.Sprintf("stat_prefix: limit, token_bucket: {max_tokens: %d, fill_interval: 3600s}, "+
		"filter_enabled: %s, filter_enforced: %[2]s", tokens, always)
}

func TestLocalRateLimit(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{
			filters: filter("limit", rateLimitType,
				tokenBucket(3)+", response_headers_to_add: [{header: {key: x-limited, value: 'yes'}}]"),
			routes: join(
				"{match: {prefix: /own}, "+toA+", "+perFilter("limit", rateLimitType,
					tokenBucket(1)+", status: {code: ServiceUnavailable}")+"}",
				"{match: {prefix: /idle}, "+toA+", "+perFilter("limit", rateLimitType,
					"stat_prefix: idle, token_bucket: {max_tokens: 1, fill_interval: 3600s}")+"}",
				"{match: {prefix: /b}, "+toB+"}", everything,
			),
		})
		want(t, "the route's own bucket", fmt.Sprint(m.tally(3, "GET web/own")), "map[503:2 a /own:1]")
		want(t, "without filter_enabled", m.tally(5, "GET web/idle")["a /idle"], 5)
		m.expect("b /b", "GET web/b")
		want(t, "the listener's bucket", fmt.Sprint(m.tally(4, "GET web/")), "map[429:2 a /:2]")
		want(t, "header", m.expect("429", "GET web/b").Header.Get("X-Limited"), "yes")
	})
}

var httpAuthz = filter("authz", "ext_authz.v3.ExtAuthz",
	`status_on_error: {code: 503}, http_service: {path_prefix: /check,
	server_uri: {uri: authz, cluster: default/authz, timeout: 60s},
	authorization_request: {allowed_headers: {patterns: [{exact: Cookie}]}},
	authorization_response: {allowed_upstream_headers: {patterns: [{prefix: x-auth-}]}}}`)

func TestExtAuthzOverHTTP(t *testing.T) {
	authz := service{name: "authz", handlers: []http.HandlerFunc{func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/check/broken":
			panic(http.ErrAbortHandler)
		case r.URL.Path != "/check/private" || r.Header.Get("Cookie") != "user=ann" || r.Header.Get("X-Other") != "":
			w.Header().Set("Location", "/login")
			w.WriteHeader(http.StatusFound)
		default:
			w.Header().Set("X-Auth-User", "ann")
			w.Header().Set("X-Internal", "1")
		}
	}}}
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{filters: httpAuthz, routes: join(
			"{match: {prefix: /public}, "+toA+", "+perFilter("authz", "ext_authz.v3.ExtAuthzPerRoute",
				"disabled: true")+"}",
			`{match: {prefix: /health}, `+toA+`, typed_per_filter_config: {authz: {"@type": `+types+
				"config.route.v3.FilterConfig, disabled: true}}}",
			"{match: {prefix: /}, route: {cluster: default/a, prefix_rewrite: /app/}}",
		)}, authz)
		want(t, "verdict", m.report.Verdict, envoyconfig.Works)
		want(t, "Location", m.expect("302", "GET web/private").Header.Get("Location"), "/login")
		h := m.expect("a /app/private", "GET web/private", "Cookie: user=ann", "X-Other: 1",
			"X-Auth-User: root").seen.Header
		want(t, "headers", fmt.Sprint(h["X-Auth-User"], h["X-Internal"]), "[ann] []")
		m.expect("a /public", "GET web/public")
		m.expect("a /health", "GET web/health")
		m.expect("503", "GET web/broken")
	})
}

// Authelia learns the scheme in this way.
func TestExtAuthzHeadersWithCommandOperators(t *testing.T) {
	authz := service{name: "authz", handlers: []http.HandlerFunc{func(w http.ResponseWriter, r *http.Request) {
		h := r.Header
		w.Header().Set("X-Seen", fmt.Sprint(h["X-Forwarded-Proto"], h["X-Request"], h["X-Tenant"], h["X-Price"]))
	}}}
	filters := filter("authz", "ext_authz.v3.ExtAuthz", `http_service: {
		server_uri: {uri: authz, cluster: default/authz, timeout: 60s},
		authorization_request: {allowed_headers: {patterns: [{prefix: x-}]}, headers_to_add: [
			{key: X-Forwarded-Proto, value: "%REQ(:SCHEME)%"}, {key: X-Tenant, value: "%REQ(Team)%"},
			{key: X-Request, value: "%REQ(:method)% %REQ(:AUTHORITY)%%REQUEST_HEADER(:PATH)%"},
			{key: X-Price, value: "$5"}]},
		authorization_response: {allowed_upstream_headers: {patterns: [{exact: x-seen}]}}}`)
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{filters: filters, routes: "{match: {prefix: /}, " + toA + "}"}, authz)
		want(t, "verdict", m.report.Verdict, envoyconfig.Works)
		seen := func(headers ...string) string {
			return m.expect("a /b?c", "GET web/b?c", headers...).seen.Header.Get("X-Seen")
		}
		want(t, "the check", seen("Team: $host"), "[http] [GET web/b?c] [$host] [$5]")
		want(t, "forged headers", seen("X-Tenant: root", "X-Request: GET /"), "[http] [GET web/b?c] [] [$5]")
	})
}

// tierChecker admits the requests whose X-Tier is the tier in the context.
type tierChecker struct{}

func (tierChecker) Check(_ context.Context, r *authv3.CheckRequest) (*authv3.CheckResponse, error) {
	extensions := r.GetAttributes().GetContextExtensions()
	code := codes.PermissionDenied
	headers := r.GetAttributes().GetRequest().GetHttp().GetHeaders()
	if extensions["site"] == "shop" && headers["x-tier"] == extensions["tier"] {
		code = codes.OK
	}
	return &authv3.CheckResponse{Status: &status.Status{Code: int32(code)}}, nil
}

func TestExtAuthzOverGRPC(t *testing.T) {
	server := grpc.NewServer()
	authv3.RegisterAuthorizationServer(server, tierChecker{})
	extend := func(fields string) string {
		return perFilter("authz", "ext_authz.v3.ExtAuthzPerRoute", "check_settings: {context_extensions: {"+fields+"}}")
	}
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{
			filters: filter("authz", "ext_authz.v3.ExtAuthz", `transport_api_version: V3,
				grpc_service: {envoy_grpc: {cluster_name: default/authz}, timeout: 60s}`),
			host:   extend("site: shop, tier: user"),
			routes: join("{match: {prefix: /admin}, "+toA+", "+extend("tier: admin")+"}", everything),
		}, service{name: "authz", handlers: []http.HandlerFunc{server.ServeHTTP}})
		m.expect("a /", "GET web/", "X-Tier: user")
		m.expect("403", "GET web/admin", "X-Tier: user")
		m.expect("a /admin", "GET web/admin", "X-Tier: admin")
	})
}

var signingKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

func encode(data []byte) string { return base64.RawURLEncoding.EncodeToString(data) }

var jwks = `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "` + encode(signingKey.Public().(ed25519.PublicKey)) +
	`"}]}`

func jwt(audience string) string {
	claims := fmt.Appendf(nil, `{"iss": "login", "sub": "ann", "aud": %q, "exp": %d}`, audience,
		time.Now().Add(time.Hour).Unix())
	signed := encode([]byte(`{"alg": "EdDSA"}`)) + "." + encode(claims)
	return signed + "." + encode(ed25519.Sign(signingKey, []byte(signed)))
}

func jwtAuthn(keys string) string {
	return filter("jwt", "jwt_authn.v3.JwtAuthentication",
		`providers: {login: {issuer: login, audiences: [shop], `+keys+`,
			claim_to_headers: [{header_name: x-user, claim_name: sub}]}},
		requirement_map: {admins: {provider_and_audiences: {provider_name: login, audiences: [admin]}}},
		rules: [{match: {path: /api/health}}, {match: {prefix: /api/open}, requires: {requires_any: {requirements: [
			{provider_name: login}, {allow_missing: {}}]}}}, {match: {prefix: /api},
				requires: {provider_name: login}}]`)
}

var localJWKS = fmt.Sprintf("local_jwks: {inline_string: %q}", jwks)

func TestJWT(t *testing.T) {
	issuer := service{name: "authz", handlers: []http.HandlerFunc{func(w http.ResponseWriter,
		_ *http.Request) {
		fmt.Fprint(w, jwks)
	}}}
	for _, keys := range []string{localJWKS, "remote_jwks: {http_uri: {uri: 'http://authz/keys', cluster: " +
		"default/authz, timeout: 5s}}"} {
		m := serve(t, false, config{filters: jwtAuthn(keys), routes: join(
			"{match: {prefix: /admin}, "+toB+", "+perFilter("jwt", "jwt_authn.v3.PerRouteConfig",
				"requirement_name: admins")+"}",
			"{match: {prefix: /api/b}, "+toB+"}",
			"{match: {prefix: /}, route: {cluster: default/a, prefix_rewrite: /v1/}}",
		)}, issuer)
		want(t, "verdict", m.report.Verdict, envoyconfig.Works)
		bearer := "Authorization: Bearer " + jwt("shop")
		m.expect("a /v1/", "GET web/")
		m.expect("a /v1/api/health", "GET web/api/health")
		m.expect("401", "GET web/api/healthy")
		m.expect("401", "GET web/api/b")
		m.expect("a /v1/api/open", "GET web/api/open")
		m.expect("401", "GET web/api/open", bearer+"x")
		h := m.expect("a /v1/api/cart", "GET web/api/cart", bearer, "X-User: root").seen.Header
		want(t, "headers", fmt.Sprint(h["X-User"], h["Authorization"]), "[ann] []")
		want(t, "a token in the query", m.send("GET web/api/b?access_token="+jwt("shop")).seen.Backend, "b")
		want(t, "another audience", m.send("GET web/admin", bearer).seen.Backend, "")
		m.expect("b /admin", "GET web/admin", "Authorization: Bearer "+jwt("admin"))
	}
}

// The password is "password".
var basicAuth = filter("basic", "basic_auth.v3.BasicAuth",
	`users: {inline_string: "ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="}, forward_username_header: x-user`)

func TestBasicAuth(t *testing.T) {
	m := serve(t, false, config{filters: basicAuth})
	as := func(login string) string {
		return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte(login))
	}
	m.expect("401", "GET web/")
	m.expect("401", "GET web/", as("ann:guess"))
	want(t, "user", m.expect("a /", "GET web/", as("ann:password")).seen.Header.Get("X-User"), "ann")
}

func rbacRules(action, address string) string {
	return "rules: {action: " + action + ", policies: {p: {permissions: [{any: true}], " +
		"principals: [{direct_remote_ip: {address_prefix: " + address + ", prefix_len: 8}}]}}}"
}

func TestRBAC(t *testing.T) {
	route := func(path, rbac string) string {
		return "{match: {path: " + path + "}, " + toA + ", " + perFilter("rbac", "rbac.v3.RBACPerRoute", rbac) + "}"
	}
	m := serve(t, false, config{filters: filter("rbac", "rbac.v3.RBAC", rbacRules("ALLOW", "10.0.0.0")), routes: join(
		route("/allow", "rbac: {"+rbacRules("ALLOW", "127.0.0.0")+"}"),
		route("/deny", "rbac: {"+rbacRules("DENY", "127.0.0.0")+"}"),
		route("/nobody", "rbac: {rules: {}}"), route("/off", ""), everything,
	)})
	m.expect("403", "GET web/", "X-Forwarded-For: 10.0.0.1")
	m.expect("a /allow", "GET web/allow")
	m.expect("403", "GET web/deny")
	m.expect("403", "GET web/nobody")
	m.expect("a /off", "GET web/off")
}

func TestCORS(t *testing.T) {
	m := serve(t, false, config{
		filters: join(filter("cors", "cors.v3.Cors", ""), basicAuth),
		host: perFilter("cors", "cors.v3.CorsPolicy",
			`allow_origin_string_match: [{suffix: .example.com}], allow_methods: "GET, PUT", max_age: "60"`),
		routes: join("{match: {prefix: /any}, "+toA+", "+
			perFilter("cors", "cors.v3.CorsPolicy", `allow_origin_string_match: [{safe_regex: {regex: ".*"}}]`)+"}",
			everything),
	})
	preflight := func(path, origin string) string {
		h := m.expect("204", "OPTIONS web"+path, "Origin: "+origin, "Access-Control-Request-Method: PUT").Header
		return h.Get("Access-Control-Allow-Origin") + " " + h.Get("Access-Control-Allow-Methods")
	}
	want(t, "allowed", preflight("/", "https://a.example.com"), "https://a.example.com GET, PUT")
	want(t, "denied", preflight("/", "https://example.org"), " ")
	want(t, "the route's origins, and the host's methods", preflight("/any", "https://example.org"), "* GET, PUT")
}

func TestCompressorAndBuffer(t *testing.T) {
	m := serve(t, false, config{
		filters: join(filter("buffer", "buffer.v3.Buffer", "max_request_bytes: 10"),
			filter("gzip", "compressor.v3.Compressor", `compressor_library: {name: gzip, typed_config: {"@type": `+
				types+"extensions.compression.gzip.compressor.v3.Gzip}}")),
		routes: join("{match: {prefix: /raw}, "+toA+", "+perFilter("gzip", "compressor.v3.CompressorPerRoute",
			"disabled: true")+"}",
			"{match: {prefix: /upload}, "+toA+", "+perFilter("buffer", "buffer.v3.BufferPerRoute",
				"buffer: {max_request_bytes: 100}")+"}",
			everything),
	})
	want(t, "encoding", m.send("GET web/", "Accept-Encoding: gzip").Header.Get("Content-Encoding"), "gzip")
	m.expect("a /raw", "GET web/raw", "Accept-Encoding: gzip")
	m.expect("413", "POST web/ "+strings.Repeat("x", 11))
	m.expect("a /upload", "POST web/upload "+strings.Repeat("x", 11))
}

func TestRejectedObjectsInTheProxy(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{filters: filter("lua", "lua.v3.Lua", "inline_code: x")})
		m.expect("503", "GET web/")
		m.expect("a /", "GET a/")
		serve(t, http2, config{cluster: "lb_subset_config: {}"}).expect("web /", "GET web/")
	})
}

func TestJWKSFromDNSClusterKeepsItsNames(t *testing.T) {
	tls := upstreamTLS(`validation_context: {system_root_certs: {},
		match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: keys.example.com}}]}`)
	report, rows := translate(parse(t, config{
		filters:   jwtAuthn("remote_jwks: {http_uri: {uri: 'https://login.example.com/keys', cluster: login}}"),
		resources: strings.Replace(cluster("login", tls), "EDS", "LOGICAL_DNS", 1),
	}.String()))
	if text, _ := json.Marshal(rows); !strings.Contains(string(text), `"tls":{"dnsNames":["keys.example.com"]}`) {
		t.Errorf("the server's name is not checked: %v, %s", report, text)
	}
}
