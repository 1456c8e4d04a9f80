package envoy_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/lb/gateway/envoyconfig"
)

const toB = "route: {cluster: default/b}"

func TestFirstMatchWins(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{routes: join(
			"{match: {prefix: /cart}, "+toA+"}",
			"{match: {path: /cart/items}, "+toB+"}",
			"{match: {path_separated_prefix: /api}, "+toB+"}",
			"{match: {prefix: /Docs, case_sensitive: false}, "+toB+"}",
			`{match: {safe_regex: {regex: "/id/[0-9]+"}}, `+toB+"}",
			"{match: {path: /q, query_parameters: [{name: v, string_match: {prefix: b}}, {name: on_, "+
				"present_match: true}]}, "+toB+"}",
			`{match: {path: /h, headers: [{name: ":method", string_match: {exact: POST}},
				{name: X-Tier, string_match: {suffix: Gold, ignore_case: true}}]}, `+toB+"}",
			"{match: {path: /absent, headers: [{name: x-user, present_match: false}]}, "+toB+"}",
			"{match: {path: /other, headers: [{name: x-user, string_match: {exact: ann}, invert_match: true}]}, "+toB+
				"}",
			"{match: {path: /rpc, grpc: {}}, "+toB+"}",
		)})
		want(t, "verdict", m.report.Verdict, envoyconfig.Works)
		m.expect("a /cart/items", "GET web/cart/items")
		m.expect("a /carts", "GET web/carts")
		m.expect("b /api/v1", "GET web/api/v1")
		m.expect("404", "GET web/apiary")
		m.expect("b /dOCSet", "GET web/dOCSet")
		m.expect("b /id/12", "GET web/id/12")
		m.expect("404", "GET web/id/12/x")
		m.expect("b /q?v=beta&on_", "GET web/q?v=beta&on_")
		m.expect("404", "GET web/q?v=beta")
		m.expect("b /h", "POST web/h", "X-Tier: rose-gold")
		m.expect("404", "GET web/h", "X-Tier: gold")
		m.expect("b /absent", "GET web/absent")
		m.expect("404", "GET web/absent", "X-User: ann")
		m.expect("b /other", "GET web/other", "X-User: bob")
		m.expect("404", "GET web/other", "X-User: ann")
		m.expect("404", "GET web/other")
		m.expect("404", "POST web/rpc", "Content-Type: application/grpc-web")
	})
}

func TestVirtualHosts(t *testing.T) {
	hosts := `{name: any, domains: ["*"], routes: [` + everything + `]},
		{name: shop, domains: [Shop.example], routes: [{match: {prefix: /shop}, ` + toB +
		`}]}, {name: empty, domains: [empty]}`
	m := serve(t, false, config{hosts: hosts})
	m.expect("b /shop", "GET web/shop", "Host: shop.example")
	m.expect("404", "GET web/else", "Host: shop.example")
	m.expect("a /shop", "GET web/shop", "Host: shop.example:80")
	m.expect("404", "GET web/", "Host: empty")
	m = serve(t, false, config{hosts: hosts, table: "ignore_port_in_host_matching: true"})
	m.expect("b /shop", "GET web/shop", "Host: shop.example:80")
}

func TestRewritesAndRedirects(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{routes: join(
			"{match: {prefix: /old}, route: {cluster: default/a, prefix_rewrite: /new/, host_rewrite_literal: inner}}",
			"{match: {prefix: /Any, case_sensitive: false}, route: {cluster: default/a, prefix_rewrite: /some}}",
			"{match: {path: /exact}, route: {cluster: default/a, prefix_rewrite: /whole}}",
			`{match: {prefix: /service/}, route: {cluster: default/a,
				regex_rewrite: {pattern: {regex: "^/service/([^/]+)(/.*)$"}, substitution: '\2/instance/\1'}}}`,
			"{match: {prefix: /moved}, redirect: {host_redirect: shop.example, prefix_rewrite: /here}}",
			"{match: {prefix: /secure}, redirect: {https_redirect: true, response_code: PERMANENT_REDIRECT}}",
			"{match: {prefix: /login}, redirect: {path_redirect: '/sso?app=web', response_code: 1}}",
			`{match: {path: /ping}, direct_response: {status: 418, body: {inline_string: pong}},
				response_headers_to_add: [{header: {key: x-from, value: proxy}}]}`,
		)})
		want(t, "verdict", m.report.Verdict, envoyconfig.Works)
		want(t, "Host", m.expect("a /new/er?q", "GET web/older?q").seen.Host, "inner")
		m.expect("a /something", "GET web/aNYthing")
		m.expect("a /whole", "GET web/exact")
		m.expect("a /v1/api/instance/foo", "GET web/service/foo/v1/api")
		location := func(status, line string) string { return m.expect(status, line).Header.Get("Location") }
		want(t, "moved", location("301", "GET web/moved/x?q"), "http://shop.example/here/x?q")
		want(t, "secure", location("308", "GET web/secure"), "https://web/secure")
		want(t, "login", location("302", "GET web/login?q"), "/sso?app=web")
		ping := m.expect("418", "GET web/ping")
		want(t, "direct response", ping.body+" "+ping.Header.Get("X-From"), "pong proxy")
	})
}

func TestHeaderLevels(t *testing.T) {
	level := func(name string) string {
		edits := fmt.Sprintf(`[{header: {key: x-all, value: %s}},
			{header: {key: x-last, value: %[1]s}, append_action: OVERWRITE_IF_EXISTS_OR_ADD},
			{header: {key: x-first, value: %[1]s}, append_action: ADD_IF_ABSENT}]`, name)
		return "request_headers_to_add: " + edits + ", response_headers_to_add: " + edits
	}
	c := config{table: level("table"), host: level("host"), routes: "{match: {prefix: /}, " + level("route") +
		", route: {weighted_clusters: {clusters: [{name: default/a, weight: 1, " + level("cluster") + "}]}}}"}
	check := func(t *testing.T, m *mesh, wanted string) {
		got := m.expect("a /", "GET web/")
		for _, h := range []http.Header{got.seen.Header, got.Header} {
			want(t, "headers", fmt.Sprint(h["X-All"], h["X-First"], h["X-Last"]), wanted)
		}
	}
	bothVersions(t, func(t *testing.T, http2 bool) {
		check(t, serve(t, http2, c), "[cluster route host table] [cluster] [table]")
		inverted := c
		inverted.table += ", most_specific_header_mutations_wins: true"
		check(t, serve(t, http2, inverted), "[table host route cluster] [table] [cluster]")
	})
}

func TestHeaderActions(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		m := serve(t, http2, config{
			table: `request_headers_to_add: [{header: {key: x-client,
				value: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %REQ(X-In)% 5%%"}}]`,
			host: `request_headers_to_remove: [x-secret], request_headers_to_add: [{header: {key: x-old, value: new},
				append: false},
				{header: {key: x-empty}}, {header: {key: x-in, value: default}, append_action: ADD_IF_ABSENT},
				{header: {key: x-none, value: set}, append_action: OVERWRITE_IF_EXISTS}],
				response_headers_to_remove: [content-type], response_headers_to_add: [
				{header: {key: x-backend, value: hidden}, append_action: OVERWRITE_IF_EXISTS},
				{header: {key: x-none, value: set}, append_action: OVERWRITE_IF_EXISTS},
				{header: {key: date, value: never}, append_action: ADD_IF_ABSENT}]`,
		})
		got := m.expect("a /", "GET web/", "X-Secret: 1", "X-Old: old", "X-In: sent", "X-Forwarded-For: 192.0.2.1")
		h := got.seen.Header
		want(t, "request", fmt.Sprint(h["X-Secret"], h["X-Old"], h["X-Empty"], h["X-In"], h["X-None"], h["X-Client"],
			h["X-Forwarded-For"]),
			"[] [new] [] [sent] [] [127.0.0.1 sent 5%] [192.0.2.1]")
		want(t, "has a request ID", h.Get("X-Request-Id") != "", true)
		h = got.Header
		want(t, "response", fmt.Sprint(h["Content-Type"], h["X-Backend"], h["X-None"], len(h["Date"])),
			"[] [hidden] [] 1")

		m = serve(t, http2, config{manager: "use_remote_address: true, generate_request_id: false"})
		h = m.send("GET web/", "X-Forwarded-For: 192.0.2.1").seen.Header
		want(t, "with use_remote_address", h.Get("X-Forwarded-For")+h.Get("X-Request-Id"), "192.0.2.1, 127.0.0.1")
	})
}

func TestMirror(t *testing.T) {
	copies := make(chan string, 2)
	m := serve(t, false, config{
		host: "request_mirror_policies: [{cluster: default/b, disable_shadow_host_suffix_append: true}]",
		routes: join(`{match: {prefix: /never}, route: {cluster: default/a, request_mirror_policies: [
			{cluster: default/b, runtime_fraction: {default_value: {numerator: 0}}}]}}`,
			"{match: {prefix: /shadow}, route: {cluster: default/a, request_mirror_policies: [{cluster: default/b}]}}",
			everything),
	}, service{name: "b", handlers: []http.HandlerFunc{func(_ http.ResponseWriter,
		r *http.Request) {
		copies <- r.Host + r.RequestURI
	}}})
	m.expect("a /never", "GET web/never")
	m.expect("a /copied", "GET web/copied")
	want(t, "the copy", <-copies, "web/copied")

	m.expect("a /shadow", "GET web:80/shadow")
	want(t, "the copy by default", <-copies, "web-shadow:80/shadow")
}

func TestRetryByStatusDoesNotRepeatAnUnansweredPOST(t *testing.T) {
	var executed atomic.Int32
	aborts := func(http.ResponseWriter, *http.Request) {
		executed.Add(1)
		panic(http.ErrAbortHandler)
	}
	m := serve(t, false, config{routes: action("retry_policy: {retry_on: retriable-4xx, num_retries: 3}")},
		service{name: "a", handlers: []http.HandlerFunc{aborts, aborts}})

	m.expect("502", "POST web/")
	want(t, "executions", executed.Load(), int32(1))
}

func TestRetriesAndTimeouts(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		var failures, tries atomic.Int32
		backend := func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/short" || (r.URL.Path == "/try" && tries.Add(1) == 1) {
				<-r.Context().Done()
				return
			}
			failing("a", 503, &failures)(w, r)
		}
		m := serve(t, http2, config{routes: join(
			"{match: {prefix: /gateway}, route: {cluster: default/a, retry_policy: {retry_on: gateway-error}}}",
			"{match: {prefix: /connect}, route: {cluster: default/a, retry_policy: {retry_on: connect-failure}}}",
			"{match: {prefix: /try}, route: {cluster: default/a, retry_policy: {retry_on: reset, num_retries: 10, "+
				"per_try_timeout: 0.3s}}}",
			"{match: {prefix: /short}, route: {cluster: default/a, timeout: 0.1s}}", everything,
		)}, service{name: "a", handlers: []http.HandlerFunc{backend, backend}})
		for path, wanted := range map[string]string{"/": "503", "/connect": "503", "/gateway": "a /gateway"} {
			failures.Store(1)
			m.expect(wanted, "GET web"+path)
		}
		m.expect("a /try", "GET web/try")
		m.expect("504", "GET web/short")
	})
}

func TestOutlierDetection(t *testing.T) {
	broken := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }
	a := service{name: "a", handlers: []http.HandlerFunc{reporter("a"), broken}}
	bothVersions(t, func(t *testing.T, http2 bool) {
		want(t, "failures without it", serve(t, http2, config{}, a).tally(40, "GET web/")["502"], 20)
		m := serve(t, http2, config{cluster: `outlier_detection: {consecutive_5xx: 2, max_ejection_percent: 50,
			base_ejection_time: 600s}`}, a)
		testenv.Eventually(t, "the endpoint is ejected", func() bool { return m.tally(10, "GET web/")["502"] == 0 })
	})
}

func TestConsistentHashing(t *testing.T) {
	a := service{name: "a", handlers: []http.HandlerFunc{reporter("1"), reporter("2"), reporter("3")}}
	m := serve(t, false, config{
		cluster: "lb_policy: RING_HASH",
		routes:  "{match: {prefix: /}, route: {cluster: default/a, hash_policy: [{header: {header_name: X-User}}]}}",
	}, a)
	used := map[string]bool{}
	for user := range 40 {
		counts := m.tally(3, "GET web/", fmt.Sprint("X-User: ", user))
		want(t, "endpoints of one user", len(counts), 1)
		for endpoint := range counts {
			used[endpoint] = true
		}
	}
	want(t, "users are spread", len(used) > 1, true)
}

func TestExplicitHTTP2(t *testing.T) {
	const options = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	m := serve(t, false, config{cluster: "typed_extension_protocol_options: {" + options +
		`: {"@type": type.googleapis.com/` +
		options + ", explicit_http_config: {http2_protocol_options: {}}}}"})
	want(t, "protocol", m.send("GET web/").seen.Proto, "HTTP/2.0")
}

// keyPair returns a Secret with a self-signed certificate, which is its own CA.
func keyPair(t *testing.T, name string) (*corev1.Secret, tls.Certificate) {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name + ".example"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
	}
	signed, err := pki.SelfSigned(template)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := signed.TLS()
	if err != nil {
		t.Fatal(err)
	}
	return &corev1.Secret{
		Namespace: "default", Name: name,
		Data: map[string][]byte{"tls.crt": signed.Cert, "tls.key": signed.Key, "ca.crt": signed.Cert},
	}, pair
}

func upstreamTLS(common string) string {
	return `transport_socket: {name: tls, typed_config: {"@type": ` + types +
		"extensions.transport_sockets.tls.v3.UpstreamTlsContext, common_tls_context: {" + common + "}}}"
}

func TestUpstreamTLS(t *testing.T) {
	server, pair := keyPair(t, "server")
	client, _ := keyPair(t, "client")
	named := func(name string) string {
		return `combined_validation_context: {validation_context_sds_secret_config: {name: default/server},
			default_validation_context: {match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: ` + name +
			"}}]}}"
	}
	for _, c := range []struct{ name, common, want string }{
		{"unverified", "", "a /"},
		{"any name", "validation_context_sds_secret_config: {name: default/server}", "a /"},
		{"inline CA", fmt.Sprintf("validation_context: {trusted_ca: {inline_string: %q}}", server.Data["ca.crt"]),
			"a /"},
		{"another CA", "validation_context_sds_secret_config: {name: default/client}", "503"},
		{"a missing CA", "validation_context_sds_secret_config: {name: default/missing}", "500"},
		{"the name", named("server.example"), "a /"},
		{"another name", named("other.example"), "503"},
		{"mTLS", "tls_certificate_sds_secret_configs: [{name: default/client}]", "a /"},
	} {
		t.Run(c.name, func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) {
				a := service{name: "a", tls: &tls.Config{Certificates: []tls.Certificate{pair},
					ClientAuth: tls.RequestClientCert}}
				m := serveObjects(t, http2, []service{a}, parse(t, config{cluster: upstreamTLS(c.common)}.String()),
					server, client)
				want(t, "has a client certificate", m.expect(c.want, "GET web/").seen.Client == "client",
					strings.Contains(c.common, "tls_certificate"))
			})
		})
	}
}
