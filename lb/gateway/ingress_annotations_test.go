package gateway

import (
	"encoding/json"
	"strings"
	"testing"
)

// ingressWith serves h/x with annotations, which are ingress-nginx's unless
// their name has a prefix.
func ingressWith(t *testing.T, annotations string) *ingressWorld {
	lines := []string{"h Prefix /x a"}
	for line := range strings.SplitSeq(annotations, "; ") {
		if key, _, _ := strings.Cut(line, ": "); !strings.Contains(key, "/") {
			line = ingressNginx + line
		}
		lines = append(lines, line)
	}
	w := newIngressWorld(t, Config{})
	w.put(ingressService("auth", "sso"), ingressOf("web", lines...))
	return w
}

func TestIngressAnnotations(t *testing.T) {
	// Each value is part of the rule's JSON, with ' for ".
	for annotations, want := range map[string]string{
		"rewrite-target: /v2/$1":                                    `'rewrite':{'path':{'value':'/v2/$1','captures':true}}`,
		"rewrite-target: https://g/$1":                              `'redirect':{'status':302,'scheme':'https','hostname':'g','path':{'value':'/$1','captures':true}}`,
		"upstream-vhost: inner:8080":                                `'rewrite':{'hostname':'inner:8080'}`,
		"x-forwarded-prefix: /x":                                    `'set':[{'name':'X-Forwarded-Prefix','value':'/x'}]`,
		"proxy-body-size: 8M":                                       `'maxBody':8388608`,
		"proxy-read-timeout: 5":                                     `'idleTimeout':5000000000`,
		"proxy-send-timeout: 5":                                     `'idleTimeout':60000000000`,
		"ingress.cilium.io/request-timeout: 0s":                     `'timeout':0`,
		"ingress.cilium.io/request-timeout: 30":                     `'timeout':30000000000`,
		"whitelist-source-range: 10.1.2.3/8, 2001:db8::1":           `'sources':{'allow':['10.0.0.0/8','2001:db8::1/128']}`,
		"denylist-source-range: 192.0.2.1":                          `'sources':{'deny':['192.0.2.1/32']}`,
		"limit-rps: 2; limit-whitelist: 10.0.0.0/8":                 `{'requests':2,'per':1000000000,'burst':10,'status':503,'exempt':['10.0.0.0/8']}`,
		"limit-rpm: 6; limit-burst-multiplier: 1":                   `{'requests':6,'per':60000000000,'burst':6,`,
		"affinity: cookie":                                          `'session':{'cookie':'INGRESSCOOKIE','path':'/x','balanced':true,'keepOnFailure':true}`,
		"affinity: cookie; use-regex: true; session-cookie-name: s": `'session':{'cookie':'s','path':'/',`,
		"backend-protocol: GRPC":                                    `'port':'web','weight':1,'http2':true}`,
		"backend-protocol: https":                                   `'weight':1,'tls':{'unverified':true}`,
		"permanent-redirect: https://g/y":                           `'redirect':{'status':301,'url':'https://g/y'}`,
		"temporal-redirect: https://g$request_uri":                  `'redirect':{'status':302,'scheme':'https','hostname':'g'}`,
		"enable-cors: true":                                         `'Range','Authorization'],'maxAge':1728000}`, // no credentials for "*"
		"enable-cors: true; cors-allow-origin: https://*.g":         `'credentials':true`,
		"auth-url: https://sso.example/check; auth-method: post":    `'auth':{'url':'https://sso.example/check','method':'POST'}`,
		"auth-url: http://sso.auth.svc.cluster.local/check":         `'backend':{'service':{'namespace':'auth','name':'sso'},'port':'web','weight':1}`,
		"auth-url: http://sso.auth; auth-response-headers: A, B":    `'name':'sso'},'port':'web','weight':1},'responseHeaders':['A','B']`,
		"auth-url: https://$host/a; auth-signin: https://$host/in":  `'url':'https://h/a','signIn':'https://$host/in?rd=$scheme://$http_host$escaped_request_uri'`,
		"auth-url: https://g.example; auth-signin: /in?rd=$host":    `'signIn':'/in?rd=$host'}`,
		"proxy-buffering: on; enable-modsecurity: false":            `'name':'a'`,
		"satisfy: all; cert-manager.io/issuer: x":                   `'name':'a'`,
	} {
		t.Run(annotations, func(t *testing.T) {
			w := ingressWith(t, annotations)
			w.expectEvent("")
			rule, _ := w.find("https://h/x")
			if got, _ := json.Marshal(rule); !strings.Contains(string(got), strings.ReplaceAll(want, "'", `"`)) {
				t.Errorf("got %s, want %s in it", got, want)
			}
		})
	}
}

func TestIngressFailsClosed(t *testing.T) {
	for _, annotations := range []string{
		"auth-type: basic", "auth-secret: users", "auth-tls-secret: shop/ca", "auth-proxy-set-headers: x", "auth-of-the-future: x", "auth-signin: /in",
		"configuration-snippet: deny all", "server-snippet: x", "satisfy: any", "enable-modsecurity: true", "enable-owasp-core-rules: true", "proxy-ssl-verify: on",
		"whitelist-source-range: 10.0.0.0/8,10/8", "allowlist-source-range: ", "denylist-source-range: x", "whitelist-source-ranges: 10.0.0.0/8",
		"limit-rps: many", "global-rate-limit: 10", "custom-http-errors: 5xx", "backend-protocol: HTTPZ", "rewrite-target: /$uri", "permanent-redirect: g",
		"auth-url: ", "auth-url: ftp://g.example", "auth-url: http://$host.example/", "auth-url: http://g.example/$remote_user", "auth-url: http://nope.auth.svc/",
		"auth-url: http://127.0.0.1:9000/", "auth-url: http://[fe80::1]/", "auth-url: http://localhost/", "auth-url: http://g.example; auth-method: BREW",
		"ingress.kubernetes.io/auth-type: basic", "traefik.ingress.kubernetes.io/router.middlewares: login",
	} {
		t.Run(annotations, func(t *testing.T) {
			w := ingressWith(t, annotations)
			w.expectEvent("RouteClosed: annotation ")
			if rule, _ := w.find("http://h/x"); rule.Closed == nil || rule.Backends != nil {
				t.Errorf("the rule is open: %+v", rule)
			}
		})
	}
	t.Run("the client would choose the server", func(t *testing.T) {
		w := newIngressWorld(t, Config{})
		w.put(ingressOf("web", ingressNginx+"auth-url: https://$host/a", "h.example Prefix / a", "*.g Prefix / a", forAllHosts, "default a"))
		w.expect("http://h.example/", "a", "http://x.g/", "503", "http://other/", "503")
	})
}

func TestIngressWarnsAndServes(t *testing.T) {
	for _, annotation := range []string{
		"limit-rate: 10", "server-alias: ~^g", "enable-opentracing: true",
		"auth-cache-key: x", "proxy-body-size: 8mb", "proxy-body-size: 9999999999999g",
		"proxy-read-timeout: -1", "affinity: ip", "ingress.cilium.io/websocket: enabled", "ingress.cilium.io/force-https: enabled", "ingress.cilium.io/loadbalancer-mode: x",
	} {
		t.Run(annotation, func(t *testing.T) {
			w := ingressWith(t, annotation)
			name, _, _ := strings.Cut(annotation, ":")
			w.expectEvent(name)
			w.expect("http://h/x", "a")
		})
	}
}

func TestInvalidAnnotationsAllowNoMore(t *testing.T) {
	annotated(t, "@proxy-body-size: 10mb").expectRule("https://h/x", "'maxBody':1048576")
	annotated(t, `{@enable-cors: "true", @cors-allow-methods: "GET, PO ST"}`).expectRule("https://h/x", "'methods':['GET']")
}

func TestIngressCachingHeadersNeedAlwaysForErrors(t *testing.T) {
	annotated(t, `@configuration-snippet: "add_header Cache-Control max-age=9;"`).expectRule("https://h/x", "'ifSuccessful':true")
	annotated(t, `@configuration-snippet: "add_header Cache-Control no-store always;"`).expectRule("https://h/x", "!ifSuccessful")
}

func TestIngressCanary(t *testing.T) {
	w := newIngressWorld(t, Config{})
	canary := func(more ...string) {
		w.put(ingressOf("canary", append(more, ingressNginx+"canary-weight: 30", ingressNginx+"canary-by-header: X-Try", "h Prefix /x b")...))
	}
	canary(ingressNginx + "canary: true")
	w.expect("http://h/x", "404")
	for _, main := range []string{"use-regex: false", "rewrite-target: /"} {
		w.put(ingressOf("main", ingressNginx+main, "h Prefix /x a"))
		w.expect("http://h/x", "a")
		if _, how := w.find("http://h/x"); how.Canary == nil || how.Canary.Backends[0].Service.Name != "b" || how.Canary.Canary.Weight != 30 || how.Canary.Canary.Header != "x-try" {
			t.Errorf("with %s, the canary is %+v", main, how.Canary)
		}
	}
	w.put(ingressOf("main", "h Prefix /x a"))
	canary(ingressNginx + "canary: yes")
	w.expect("http://h/x", "a")
}
