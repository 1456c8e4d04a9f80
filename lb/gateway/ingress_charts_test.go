package gateway

import (
	"encoding/json"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"causeway/lb/routing"
)

const ingressHash = "{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="

func ingressMeta(namespace, name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: namespace, Name: name}
}

// ingressReferences returns the Secrets users, map, ca and client, and the ConfigMap
// headers.
func ingressReferences(t *testing.T, namespace string) []Object {
	client := ingressSecret(t, "client")
	client.Namespace = namespace
	client.Data["ca.crt"] = client.Data["tls.crt"]
	return []Object{
		client,
		&corev1.Secret{ObjectMeta: ingressMeta(namespace, "ca"), Data: map[string][]byte{"ca.crt": client.Data["ca.crt"]}},
		&corev1.Secret{
			ObjectMeta: ingressMeta(namespace, "users"), StringData: map[string]string{"auth": "al:" + ingressHash},
		},
		&corev1.Secret{ObjectMeta: ingressMeta(namespace, "map"), StringData: map[string]string{"al": ingressHash}},
		&corev1.ConfigMap{ObjectMeta: ingressMeta(namespace, "headers"), Data: map[string]string{"X-Site": "$host\n"}},
	}
}

// annotated serves h/x with annotations in YAML, in which "@" is ingress-nginx's prefix.
func annotated(t *testing.T, annotations string) *ingressWorld {
	t.Helper()
	ing := ingressOf("web", "h Prefix /x a")
	if err := yaml.Unmarshal([]byte(strings.ReplaceAll(annotations, "@", ingressNginx)), &ing.Annotations); err != nil {
		t.Fatal(err)
	}
	w := newIngressWorld(t, Config{})
	w.put(append(ingressReferences(t, "shop"), ingressService("auth", "sso"))...)
	w.put(ingressReferences(t, "other")...)
	w.put(ing)
	return w
}

// expectRule checks that the JSON of a URL's rule has some parts, with ' for ".
func (w *ingressWorld) expectRule(target string, parts ...string) {
	w.Helper()
	rule, _ := w.find(target)
	got, _ := json.Marshal(rule)
	for _, part := range parts {
		part, absent := strings.CutPrefix(strings.ReplaceAll(part, "'", `"`), "!")
		if strings.Contains(string(got), part) == absent {
			w.Errorf("%s: got %s\nwant %s in it: %t", target, got, part, !absent)
		}
	}
}

var annotationSets = map[string]struct {
	annotations string
	want        []string
}{
	"Longhorn": {`
@auth-type: basic
@auth-secret: users
@auth-realm: "Authentication Required "
@ssl-redirect: "false"
@proxy-body-size: 10000m`,
		[]string{`'namespace':'shop','name':'users/auth'},'realm':'Authentication Required'}`},
	},
	"Loki": {`
@auth-type: basic
@auth-secret: shop/map
@auth-secret-type: auth-map
@service-upstream: "true"
@proxy-read-timeout: "600"
@proxy-connect-timeout: "30"
@configuration-snippet: |
  proxy_set_header X-Scope-OrgID "team-a";`,
		[]string{`'name':'map'}`, `'connectTimeout':30000000000`, `{'name':'x-scope-orgid','value':'team-a'}`},
	},
	"Nextcloud": {`
@proxy-body-size: 4G
@proxy-buffering: "off"
@proxy-request-buffering: "off"
@enable-cors: "true"
@affinity: cookie
@affinity-mode: persistent
@session-cookie-change-on-failure: "true"
@server-snippet: |
  server_tokens off;
  proxy_hide_header X-Powered-By;`,
		[]string{`'responseHeaders':{'remove':['x-powered-by']}`, `'session':{'cookie':'INGRESSCOOKIE','path':'/x'}`},
	},
	"Argo CD": {`
@backend-protocol: GRPCS
@force-ssl-redirect: "true"
@proxy-ssl-secret: shop/client
@proxy-ssl-verify: "on"
@proxy-ssl-verify-depth: "2"
@proxy-ssl-server-name: "on"`,
		[]string{`'hostname':'a.shop.svc','cas':'-----BEGIN`, `'clientCertificate':{'kind':'Secret'`, `!unverified`},
	},
	"Harbor": {`
ingress.kubernetes.io/ssl-redirect: "true"
ingress.kubernetes.io/proxy-body-size: "0"
@ssl-redirect: "true"
@proxy-body-size: "0"
@client-body-buffer-size: 1m
@proxy-next-upstream: error timeout http_502`, []string{`!maxBody`, `!retry`},
	},
	"Grafana": {`
@limit-connections: "20"
@load-balance: ewma
@custom-headers: shop/headers
@custom-http-errors: "503,404"
@configuration-snippet: |
  # WebSockets for live dashboards
  proxy_set_header Upgrade $http_upgrade;
  proxy_set_header Connection "upgrade";
  proxy_http_version 1.1;
  more_set_headers "X-Frame-Options: SAMEORIGIN" 'Content-Security-Policy: img-src data:; frame-src #x';`,
		[]string{
			`'connectionLimit':{'requests':20,'status':503}`, `'algorithm':'least_latency'`, `!upgrade`,
			`{'set':[{'name':'x-site','value':'$host'}]}`, `'value':'img-src data:; frame-src #x'`,
			`{'statuses':[404],'body':'404 Not Found\n','backends':true}`,
		},
	},
	"Authelia": {`
@auth-method: GET
@auth-url: http://sso.auth.svc.cluster.local/api/authz/auth-request
@auth-signin: https://login.example?rm=$request_method
@auth-response-headers: Remote-User,Remote-Groups
@auth-snippet: |
  proxy_set_header X-Forwarded-Method $request_method;`,
		[]string{
			`?rm=$request_method\u0026rd=$scheme://$http_host$escaped_request_uri`,
			`'headers':[{'name':'x-forwarded-method','value':'$request_method'}]`,
		},
	},
	"authentik": {`
@auth-url: http://sso.auth.svc.cluster.local:80/outpost.goauthentik.io/auth/nginx
@auth-signin: https://$best_http_host/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri
@auth-response-headers: Set-Cookie,X-authentik-username
@auth-keepalive: "32"
@auth-proxy-set-headers: headers
@proxy-buffer-size: 32k
@auth-snippet: proxy_set_header X-Forwarded-Host $http_host;`,
		[]string{`[{'name':'x-site','value':'$host'},{'name':'x-forwarded-host','value':'$http_host'}]`},
	},
	"oauth2-proxy": {`
@auth-url: https://$host/oauth2/auth
@auth-signin: https://$host/oauth2/start?rd=$escaped_request_uri
@auth-request-redirect: $scheme://$host$request_uri
@configuration-snippet: |
  auth_request_set $user $upstream_http_x_auth_request_user;
  auth_request_set $token $upstream_http_authorization;
  proxy_set_header X-User $user;
  proxy_set_header Authorization $token;
  auth_request_set $part $upstream_cookie_session_1;
  access_by_lua_block {
    if ngx.var.part ~= "" then
      ngx.header["Set-Cookie"] = "session_1=" .. ngx.var.part .. ngx.var.auth_cookie:match("(; .*)")
    end
  }`,
		[]string{
			`'url':'https://h/oauth2/auth'`, `'responseHeaders':['authorization']`,
			`{'name':'x-user','value':'x-auth-request-user'}`, `'name':'x-auth-request-redirect'`,
		},
	},
	"client certificates": {`
@auth-tls-secret: shop/ca
@auth-tls-verify-client: optional
@auth-tls-verify-depth: "2"
@auth-tls-error-page: https://help.example/
@auth-tls-pass-certificate-to-upstream: "true"`,
		[]string{`'depth':2,'optional':true,'errorPage':'https://help.example/','nginx':true,'forward':true`},
	},
	"a subject is never optional": {`
@auth-tls-secret: ca
@auth-tls-verify-client: optional_no_ca
@auth-tls-match-cn: CN=(al|bo)`, []string{`'depth':1,'subject':'CN=(al|bo)','nginx':true`},
	},
	"hash": {`
@upstream-hash-by: ${request_uri}-x$http_x_tenant$binary_remote_addr
@load-balance: round_robin
@proxy-next-upstream: "off"`,
		[]string{`'hash':[{'header':':path'},{'header':'x-tenant'},{'source':true}]`, `!algorithm`, `'attempts':0`},
	},
	"mirror": {
		`@mirror-target: http://b.shop.svc$request_uri`,
		[]string{`'mirror':{'backend':{'service':{'namespace':'shop','name':'b'}`},
	},
	"one control": {"@satisfy: any\n@allowlist-source-range: 10.0.0.0/8", []string{`'allow':['10.0.0.0/8']`}},
}

// The sets are in the style of those applications' charts and manuals.
func TestAnnotationSetsNeedNoChange(t *testing.T) {
	for name, tc := range annotationSets {
		t.Run(name, func(t *testing.T) {
			w := annotated(t, tc.annotations)
			w.expectEvent("")
			w.expect("https://h/x", "a")
			w.expectRule("https://h/x", tc.want...)
		})
	}
}

func TestRejectedAnnotationsNameAReplacement(t *testing.T) {
	for annotations, tc := range map[string]struct{ outcome, event string }{
		`@configuration-snippet: "rewrite ^/a /b break;"`:                 {"503", "the annotations rewrite-target"},
		`@server-snippet: "location /a { proxy_pass http://b; }"`:         {"503", "an Ingress of its own"},
		`@configuration-snippet: "add_header A b; deny all;"`:             {"503", "allowlist-source-range"},
		`@configuration-snippet: "if ($http_x) { return 403; }"`:          {"503", "HTTPRoute's matches"},
		`@configuration-snippet: "access_by_lua_block { ngx.exit(403) }"`: {"503", "behind auth-url"},
		`@configuration-snippet: "add_header A { deny all; }"`:            {"503", "directive add_header"},
		`@configuration-snippet: "add_header A 'b; deny all;"`:            {"503", "line 1 has a quote without an end"},
		`@configuration-snippet: "add_header A b; } location /x {"`:       {"503", `unexpected "}"`},
		`@configuration-snippet: "add_header A b deny all;"`:              {"503", "number of arguments"},
		`@configuration-snippet: "more_clear_input_headers X-Auth-*;"`:    {"503", "wildcards"},
		`@configuration-snippet: "more_set_headers -s 200 A:b;"`:          {"503", "options"},
		`@configuration-snippet: "proxy_set_header X-User $remote_user;"`: {"503", "$remote_user"},
		`@configuration-snippet: "proxy_set_header Content-Length 0;"`:    {"503", "content-length"},
		`@configuration-snippet: 'add_header A "b\r\nC: d";'`:             {"503", "control character"},
		`@server-snippet: "more_set_input_headers X-User:admin;"`:         {"503", "configuration-snippet"},
		"@auth-url: http://sso.auth\n@auth-snippet: return 200;":          {"503", "directive return"},
		"@auth-type: digest\n@auth-secret: users":                         {"503", "use basic over HTTPS"},
		"@auth-type: basic\n@auth-secret: map":                            {"503", "has no entry auth"},
		"@auth-type: basic\n@auth-secret: other/users":                    {"503", "add a ReferenceGrant"},
		"@auth-type: basic\n@auth-secret: ../users":                       {"503", "NAMESPACE/NAME"},
		"@auth-tls-secret: users":                                         {"503", "no PEM certificate"},
		"@auth-tls-secret: ca\n@auth-tls-verify-client: maybe":            {"503", "optional_no_ca"},
		"@custom-headers: other/headers":                                  {"503", "add a ReferenceGrant"},
		"@custom-headers: nope":                                           {"503", "ConfigMap shop/nope does not exist"},
		"@limit-connections: few":                                         {"503", "a number"},
		"@enable-modsecurity: 'true'":                                     {"503", "no web application firewall"},
		"@backend-protocol: FCGI":                                         {"503", "add a web server"},
		"causeway.io/only-clusters: area=eu":                              {"503", "applies only to Services"},
		"konghq.com/plugins: key-auth":                                    {"503", "Use a RoutePolicy"},
		"@proxy-redirect-from: http://a/\n@proxy-redirect-to: /":          {"a", "no replacement"},
		"@default-backend: errors":                                        {"a", "RoutePolicy's errorPages"},
		"@stream-snippet: server { listen 22; }":                          {"a", "TCPRoute"},
		"@proxy-bufer-size: 8k":                                           {"a", "check its spelling"},
		"@upstream-hash-by: $ssl_session_id":                              {"a", "$cookie_NAME"},
		"@mirror-target: https://test.example.com/$request_uri":           {"a", "EndpointSlice"},
		"@mirror-target: http://sso.auth.svc$request_uri":                 {"a", "add a ReferenceGrant"},
		"@proxy-ssl-secret: other/client":                                 {"a", "no client certificate"},
		`@configuration-snippet: "gzip on;"`:                              {"a", "RoutePolicy's compression"},
	} {
		t.Run(annotations, func(t *testing.T) {
			w := annotated(t, annotations)
			w.expectEvent(tc.event)
			w.expect("https://h/x", tc.outcome)
		})
	}
}

func TestEventsDoNotQuoteSnippets(t *testing.T) {
	for _, snippet := range []string{
		`proxy_set_header Authorization "Bearer a$hunter2";`, `proxy_set_header Authorization; Bearer-hunter2;`,
		`set $key hunter2;`, `add_header A "hunter2`,
	} {
		w := annotated(t, "@configuration-snippet: |\n  "+snippet)
		w.expect("https://h/x", "503")
		for _, e := range w.last.Events {
			if strings.Contains(e.Message, "hunter2") {
				t.Errorf("the Event quotes the snippet: %s", e.Message)
			}
		}
	}
}

func TestSatisfyAnyRequiresAuthenticationOfEveryone(t *testing.T) {
	w := annotated(t, "@satisfy: any\n@allowlist-source-range: 10.0.0.0/8\n@auth-type: basic\n@auth-secret: users")
	w.expectEvent("must authenticate too")
	w.expectRule("https://h/x", "basicAuth", "!sources")
}

func TestIngressReferenceGrant(t *testing.T) {
	w := annotated(t, "@auth-type: basic\n@auth-secret: other/users")
	grant := func(group, kind, name string) *gatewayv1.ReferenceGrant {
		return &gatewayv1.ReferenceGrant{ObjectMeta: ingressMeta("other", "grant"), Spec: gatewayv1.ReferenceGrantSpec{
			From: []gatewayv1.ReferenceGrantFrom{
				{Group: gatewayv1.Group(group), Kind: gatewayv1.Kind(kind), Namespace: "shop"},
			},
			To: []gatewayv1.ReferenceGrantTo{{Kind: routing.KindSecret, Name: new(gatewayv1.ObjectName(name))}},
		}}
	}
	w.put(grant(gatewayv1.GroupName, routing.KindHTTPRoute, "users"))
	w.expect("https://h/x", "503")
	w.put(grant("networking.k8s.io", routing.KindIngress, "map"))
	w.expect("https://h/x", "503")
	granted := grant("networking.k8s.io", routing.KindIngress, "users")
	w.put(granted)
	w.expectRule("https://h/x", `'namespace':'other','name':'users/auth'`)
	w.delete(granted)
	w.expect("https://h/x", "503")
}
