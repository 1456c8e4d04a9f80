package gateway

import (
	"strings"
	"testing"

	"causeway/lb"
	"causeway/lb/routing"
)

func TestIngressHSTS(t *testing.T) {
	for annotations, want := range map[string]string{
		"ssl-redirect: true":     "",
		"causeway.io/hsts: true": "max-age=31536000; includeSubDomains",
		"causeway.io/hsts: true; causeway.io/hsts-max-age: 0; causeway.io/hsts-include-subdomains: false": "max-age=0",

		"causeway.io/hsts: true; causeway.io/hsts-preload: true": "max-age=31536000; includeSubDomains; preload",
	} {
		if rule, _ := ingressWith(t, annotations).find("https://h/x"); rule.HSTS != want {
			t.Errorf("%s: got %q, want %q", annotations, rule.HSTS, want)
		}
	}
	w := ingressWith(t, "ssl-redirect: true")
	w.put(ingressClassOf(ClassName, IngressControllerName, map[string]string{"causeway.io/hsts": "true"}))
	if rule, _ := w.find("https://h/x"); rule.HSTS == "" {
		t.Error("the class's setting is ignored")
	}
}

const forAllHosts = "causeway.io/default-backend-for-all-hosts: true"

func TestIngressDefaultBackendOnlyForItsHosts(t *testing.T) {
	for rule, other := range map[string]string{"h Prefix /x a": "404", "- Prefix /x a": "c", "a: b": "c"} {
		w := newIngressWorld(t, Config{})
		w.put(ingressOf("web", "default c", rule))
		w.expect("http://h/y", "c", "http://other/", other)
	}

	w := newIngressWorld(t, Config{})
	w.put(ingressOf("blog", "default c", "blog Prefix /x a"))
	w.put(ingressOf("shop", "shop Prefix /api b"))
	w.expect("http://shop/favicon.ico", "404")

	w.put(ingressOf("blog", forAllHosts, "default c", "blog Prefix /x a"))
	w.expect("http://shop/favicon.ico", "c")
}

func TestIngressCanaryTotalIsAtLeast100(t *testing.T) {
	for total, want := range map[string]int{"10": 100, "1000": 1000} {
		w := ingressWith(t, "ssl-redirect: true")
		w.put(ingressOf("canary", ingressNginx+"canary: true", ingressNginx+"canary-weight: 20",
			ingressNginx+"canary-weight-total: "+total, "h Prefix /x b"))
		if _, how := w.find("http://h/x"); how.Canary.Canary.Weight != 20 || how.Canary.Canary.Total != want {
			t.Errorf("with a total of %s: %+v, want 20 of %d", total, how.Canary.Canary, want)
		}
	}
}

func TestIngressAuthServerCA(t *testing.T) {
	w := ingressWith(t, "auth-url: https://sso.example/; causeway.io/auth-url-ca-secret: sso")
	w.expectEvent("RouteClosed: annotation causeway.io/auth-url-ca-secret")
	w.expect("https://h/x", "503")
	secret := ingressSecret(t, "sso")
	secret.Data["ca.crt"] = secret.Data["tls.crt"]
	w.put(secret)
	tlsOf := func(w *ingressWorld) routing.BackendTLS {
		rule, _ := w.find("https://h/x")
		if auth := rule.Filters[0].Auth; auth.Backend == nil {
			return *auth.TLS
		}
		return *rule.Filters[0].Auth.Backend.TLS
	}
	if got := tlsOf(w); got.CAs != string(secret.Data["ca.crt"]) || got.Unverified {
		t.Errorf("an external server: %+v", got)
	}
	w = ingressWith(t, "auth-url: https://sso.auth.svc:80/; causeway.io/auth-url-ca-secret: sso")
	w.put(secret)
	if got := tlsOf(w); got.CAs == "" || got.Unverified || got.Hostname != "sso.auth.svc" {
		t.Errorf("a Service: %+v", got)
	}
	for value, want := range map[string]bool{"false": true, "true": false, "maybe": false} {
		w := ingressWith(t, "auth-url: https://sso.example/; causeway.io/auth-url-verify: "+value)
		if got := tlsOf(w); got.Unverified != want {
			t.Errorf("auth-url-verify %s: %+v", value, got)
		}
	}
}

func TestIngressHealthCheckNodePort(t *testing.T) {
	w := ingressWith(t, ingressCilium+"service-external-traffic-policy: Local")
	s := w.last.Services[0].DeepCopy()
	s.Spec.HealthCheckNodePort = 30999
	w.put(s)
	want := routing.HealthCheck{Service: lb.Name{Namespace: "shop", Name: s.Name}, Port: 30999}
	for _, c := range w.last.Rows {
		if c.Gateway != nil && c.Gateway.HealthCheck == want {
			return
		}
	}
	t.Errorf("no row has the health check %+v", want)
}

func TestIngressAnnotationsOfMetalLB(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressClassOf(ClassName, IngressControllerName, map[string]string{
		"metallb.io/loadBalancerIPs": "192.0.2.1", "metallb.io/address-pool": "public",
	}))
	copied := func() string {
		a := w.last.Services[0].Annotations
		return strings.TrimSpace(a["metallb.io/address-pool"] + " " + a["metallb.io/loadBalancerIPs"])
	}
	w.put(ingressOf("shared", "h Prefix / a", "metallb.io/address-pool: spare"))
	w.expectEvent("metallb.io/address-pool has no effect")
	if got := copied(); got != "public 192.0.2.1" {
		t.Errorf("the shared Service has %q", got)
	}
	w.put(ingressOf("own", "g Prefix / a", ingressCilium+"loadbalancer-mode: dedicated"))
	if got := copied(); got != "public" {
		t.Errorf("a dedicated Service has %q, want the class's pool but not its address", got)
	}
}
