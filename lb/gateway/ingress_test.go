package gateway

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing"
)

func TestIngressMatching(t *testing.T) {
	const challenge = "/.well-known/acme-challenge/x-1"
	for name, tc := range map[string]struct {
		// ingresses are separated by "|".
		ingresses string
		want      []string
	}{
		"exact":                     {"h Exact /foo a", []string{"h/foo", "a", "h/foo/", "404", "h/Foo", "404", "h/foo/x", "404"}},
		"exact with a slash":        {"h Exact /foo/ a", []string{"h/foo/", "a", "h/foo", "404"}},
		"prefix by element":         {"h Prefix /aa/bb a", []string{"h/aa/bb", "a", "h/aa/bb/", "a", "h/aa/bb/c", "a", "h/aa/bbc", "404", "h/aa", "404"}},
		"prefix with a slash":       {"h Prefix /foo/ a", []string{"h/foo", "a", "h/foo/", "a"}},
		"longest prefix":            {"h Prefix / a; h Prefix /x b; h Prefix /x/y c", []string{"h/z", "a", "h/x/z", "b", "h/x/y/z", "c"}},
		"exact before prefix":       {"h Prefix /foo a; h Exact /foo b", []string{"h/foo", "b", "h/foo/x", "a"}},
		"wildcard is one label":     {"*.h Prefix / a; x.h Prefix / b", []string{"y.h/", "a", "x.h/", "b", "z.y.h/", "404", "h/", "404"}},
		"no host":                   {"- Prefix / a; h Prefix /x b", []string{"other/x", "a", "h/x", "b", "h/y", "a"}},
		"default backend":           {"default c; h Prefix /x a", []string{"h/x", "a", "h/y", "c", "other/", "404"}},
		"default backends by host":  {forAllHosts + "; default b; h Prefix /x a | default c; g Prefix /x a", []string{"h/y", "b", "g/y", "c", "other/", "b"}},
		"oldest wins":               {"h Prefix / b | h Prefix / a; h Prefix /x c", []string{"h/", "b", "h/x", "c"}},
		"missing Service":           {"h Prefix / a; h Prefix /x nope", []string{"h/", "a", "h/x", "500"}},
		"specific is a prefix":      {"h ImplementationSpecific / a; h Prefix /x b", []string{"h/y/z", "a", "h/x", "b"}},
		"specific with syntax":      {"h ImplementationSpecific /v[0-9]+ a", []string{"h/V1/x", "a", "h/vx", "404"}},
		"specific as in Cilium":     {"kubernetes.io/ingress.class: cilium; h ImplementationSpecific /v[0-9]+ a", []string{"h/v1", "a", "h/v1/x", "404", "h/V1", "404"}},
		"use-regex":                 {ingressNginx + "use-regex: true; h Prefix /foo a; h Prefix /foo/.+ b", []string{"h/FOObar", "a", "h/foo/x", "b"}},
		"regex and a longer prefix": {ingressNginx + "rewrite-target: /$1; h Prefix /(.*) a | h Prefix /api/v1 b", []string{"h/x", "a", "h/api/v1/x", "b"}},
		"invalid regex":             {ingressNginx + "use-regex: true; h Prefix /(?!x) a; h Prefix /y b", []string{"h/z", "503", "h/y", "b"}},
		"invalid regex that guards": {
			"h Prefix / a | " + ingressNginx + "allowlist-source-range: 10.0.0.0/8; h ImplementationSpecific /admin/(?!public) a",
			[]string{"h/admin/x", "503", "h/other", "a"},
		},
		"redirect without a Secret": {"tls nope h; h Prefix / a; g Prefix / b", []string{"h/", "308", "g/", "b"}},
		"redirect by wildcard":      {"tls nope *.h; x.h Prefix / a; y.x.h Prefix / b", []string{"x.h/", "308", "y.x.h/", "b"}},
		"redirect of a TLS host":    {"tls nope h; - Prefix /x a; default b", []string{"h/x", "308", "h/y", "308", "g/x", "a", "g/y", "b"}},
		"ssl-redirect off":          {ingressNginx + "ssl-redirect: false; tls nope h; h Prefix / a", []string{"h/", "a"}},
		"force-https off":           {ingressCilium + "force-https: disabled; tls nope h; h Prefix / a", []string{"h/", "a"}},
		"malformed redirect switch": {ingressNginx + "ssl-redirect: nope; tls nope h; h Prefix / a", []string{"h/", "308"}},
		"force-ssl-redirect":        {ingressNginx + "force-ssl-redirect: true; h Prefix / a", []string{"h/", "308"}},
		"ACME solver":               {ingressNginx + "rewrite-target: /$1; tls nope h; h Prefix /(.*) a | h ImplementationSpecific " + challenge + " b", []string{"h" + challenge, "b", "h/x", "308"}},
		"ACME in place":             {ingressNginx + "force-ssl-redirect: true; h Prefix / a; h Exact " + challenge + " b", []string{"h" + challenge, "b", "h" + challenge + "/../../../x", "308"}},
		"app-root":                  {ingressNginx + "app-root: /app; h Prefix / a", []string{"h/", "302", "h/app", "a"}},
		"invalid host":              {"H_ Prefix / a | h Prefix / b", []string{"h/", "b", "h_/", "404"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newIngressWorld(t, Config{})
			for i, text := range strings.Split(tc.ingresses, " | ") {
				w.put(ingressOf(string(rune('z'-i)), strings.Split(text, "; ")...))
			}
			for i := 0; i < len(tc.want); i += 2 {
				w.expect("http://"+tc.want[i], tc.want[i+1])
			}
		})
	}
}

func ingressClassOf(name, controller string, annotations map[string]string) *networkingv1.IngressClass {
	return &networkingv1.IngressClass{Name: name, Annotations: annotations, Spec: networkingv1.IngressClassSpec{Controller: controller}}
}

func TestIngressClasses(t *testing.T) {
	isDefault := map[string]string{networkingv1.AnnotationIsDefaultIngressClass: "true"}
	const other = "k8s.io/ingress-nginx"
	for name, tc := range map[string]struct {
		class, annotation string
		classes           []Object
		chained           bool
		// want is the class of the load balancer that serves the Ingress.
		want string
	}{
		"ours":                    {class: ClassName, want: ClassName},
		"unknown":                 {class: "nginx"},
		"another controller's":    {class: "nginx", classes: []Object{ingressClassOf("nginx", other, nil)}},
		"handed to us":            {class: "nginx", classes: []Object{ingressClassOf("nginx", IngressControllerName, nil)}, want: "nginx"},
		"annotation":              {annotation: ClassName, want: ClassName},
		"annotation overrides":    {class: ClassName, annotation: "nginx"},
		"no default":              {classes: []Object{ingressClassOf(ClassName, IngressControllerName, nil)}},
		"default":                 {classes: []Object{ingressClassOf(ClassName, IngressControllerName, isDefault)}, want: ClassName},
		"a newer default":         {classes: []Object{ingressClassOf(ClassName, IngressControllerName, isDefault), ingressClassOf("nginx", other, isDefault)}},
		"cilium without a class":  {class: "cilium", chained: true, want: ClassName},
		"cilium left behind":      {class: "cilium", classes: []Object{ingressClassOf("cilium", ciliumControllerName, nil)}, want: ClassName},
		"cilium may be running":   {class: "cilium", classes: []Object{ingressClassOf("cilium", ciliumControllerName, nil)}, chained: true},
		"cilium is somebody else": {class: "cilium", classes: []Object{ingressClassOf("cilium", other, nil)}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newIngressWorld(t, Config{Chained: tc.chained})
			ing := ingressOf("web", "h Prefix / a", annotationIngressClass+": "+tc.annotation)
			ing.Spec.IngressClassName = &tc.class
			w.put(ing)
			w.put(tc.classes...)
			got := ""
			if rule, how := w.find("http://h/"); rule != nil {
				got = how.Gateway.ID.Name
			}
			if got != tc.want {
				t.Errorf("served by class %q, want %q", got, tc.want)
			}
		})
	}
}

func TestIngressesShareALoadBalancer(t *testing.T) {
	w := newIngressWorld(t, Config{})
	if len(w.last.Rows)+len(w.last.Services) > 0 {
		t.Errorf("without an Ingress: %+v", w.last)
	}
	one := ingressOf("one", "h Prefix / a", "tls cert h")
	two := ingressOf("two", "g Prefix / b")
	w.put(one, two)
	w.expectEvent("Secret shop/cert does not exist")
	service := w.assign("192.0.2.1")
	if got := w.statuses(); got != "one=192.0.2.1 two=192.0.2.1" || service.Namespace != "causeway" {
		t.Errorf("statuses %q from a Service in %s", got, service.Namespace)
	}
	w.put(ingressSecret(t, "cert"))
	w.expect("https://h/", "a", "http://h/", "308", "http://g/", "b")
	_, how := w.find("https://h/")
	if h, g := w.index.Certificates(how.Listener, []byte("h")), w.index.Certificates(how.Listener, []byte("g")); len(h) != 1 || len(g) != 0 || w.last.Rows[0].Certificate == nil {
		t.Errorf("h has the certificates %v and g has %v", h, g)
	}

	w.delete(one)
	w.delete(two)
	if len(w.last.ServicesGone) > 0 || w.index.Gateway(ingressShared) == nil {
		t.Error("the address was released with the last Ingress")
	}
	w.delete(service)
	if len(w.last.Services) > 0 || w.index.Gateway(ingressShared) != nil {
		t.Error("the load balancer survived the deletion of its unused Service")
	}
}

func TestDedicatedIngress(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressOf("web", "h Prefix / a", "io.cilium.ingress/loadbalancer-mode: dedicated", ingressCilium+"loadbalancer-class: example.com/lb",
		ingressCilium+"service-external-traffic-policy: Local", ingressCilium+"secure-node-port: 30443", "lbipam.cilium.io/ips: 192.0.2.7", "team: x"))
	w.expectEvent("")
	s := w.assign("192.0.2.7")
	if s.Namespace != "shop" || *s.Spec.LoadBalancerClass != "example.com/lb" || s.Spec.ExternalTrafficPolicy != "Local" || s.Spec.Ports[1].NodePort != 30443 ||
		s.Annotations["lbipam.cilium.io/ips"] == "" || s.Annotations["team"] != "" || w.statuses() != "web=192.0.2.7" {
		t.Errorf("status %q from %+v", w.statuses(), s)
	}
	w.expect("http://h/", "a", "https://h/", "a")

	w.put(ingressOf("web", "h Prefix / a", ingressCilium+"service-type: NodePort"))
	if got := w.last.Services[0].Spec.Type; got != corev1.ServiceTypeNodePort || w.index.Gateway(ingressShared) != nil {
		t.Errorf("a Service's setting did not imply a dedicated one of its type: %s", got)
	}
	w.put(ingressOf("web", "h Prefix / a", ingressCilium+"host-listener-port: 8080"))
	if _, how := w.find("http://h:8080/"); how.Entry == nil || !how.Gateway.OnNodes || len(how.Gateway.Ports) != 1 {
		t.Errorf("host-listener-port: %+v", how)
	}
	w.put(ingressOf("web", "h Prefix / a", AnnotationSourceRanges+": 10/8"))
	w.expectEvent("Nothing is served")
	w.expect("http://h/", "0")
	w.put(ingressOf("web", "h Prefix / a", ingressCilium+"loadbalancer-mode: shared", AnnotationSourceRanges+": 10.0.0.0/8"))
	w.expect("http://h/", "503")
}

func TestIngressPortsOnNodes(t *testing.T) {
	w := newIngressWorld(t, Config{Standalone: true})
	w.put(ingressOf("old", "h Prefix / a"))
	w.put(ingressOf("new", "g Prefix / b", ingressCilium+"loadbalancer-mode: dedicated"))
	w.expectEvent("in use by IngressClass causeway")
	w.expect("http://h/", "a", "http://g/", "404")
}

func TestIngressPassthrough(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressOf("web", "web Prefix / c"), ingressOf("tls", ingressCilium+"tls-passthrough: true", "h Prefix / a", "g Prefix / b", "g Prefix /x c"))
	w.expectEvent("supports only the path /")
	w.expect("tls://h", "a", "https://g/x", "b", "http://h/", "308", "https://web/", "c")
	if _, how := w.find("tls://h"); !how.Listener.Passthrough || how.Listener.Protocol != routing.TLS {
		t.Errorf("listener %+v", how.Listener)
	}

	thief := ingressOf("thief", ingressNginx+"ssl-passthrough: true", "web Prefix / a", "*.web Prefix / a")
	thief.Namespace = "other"
	w.put(ingressService("other", "a"), thief)
	w.expectEvent("Ingress shop/web uses that host")
	w.expect("https://web/", "c", "https://x.web/", "404")

	w.put(ingressOf("tls", ingressNginx+"ssl-passthrough: true", ingressNginx+"allowlist-source-range: 10.0.0.0/8", "h Prefix / a"))
	if rule, _ := w.find("tls://h"); rule.Closed == nil || rule.Backends != nil {
		t.Errorf("source ranges cannot be enforced, but the rule is %+v", rule)
	}
}
