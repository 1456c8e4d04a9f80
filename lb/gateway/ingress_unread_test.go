package gateway

import (
	"strings"
	"testing"
)

// The outcomes are those of plain HTTP: closed, redirected, or served by the backend "a".
func TestOtherControllersAnnotations(t *testing.T) {
	const alb = "alb.ingress.kubernetes.io/"
	const publicALB = alb + "scheme: internet-facing; " + alb

	for outcome, all := range map[string][]string{
		"503": {
			"k8s.apisix.apache.org/allowlist-source-range: 192.0.2.0/24",
			"k8s.apisix.apache.org/blocklist-source-range: 0.0.0.0/0",
			"haproxy.router.openshift.io/ip_whitelist: 192.0.2.1",
			"appgw.ingress.kubernetes.io/use-private-ip: true",
			"appgw.ingress.kubernetes.io/waf-policy-for-path: /subscriptions/x",
			"zalando.org/skipper-filter: basicAuth()",
			"zalando.org/aws-load-balancer-scheme: internal",
			"ingress.citrix.com/frontend-ip: 10.0.0.9",
			"traefik.ingress.kubernetes.io/router.entrypoints: admin",
			"traefik.ingress.kubernetes.io/router.tls.options: strict",
			"cloud.google.com/backend-config: login",
			"networking.gke.io/load-balancer-type: Internal",
			"metallb.io/address-pool: private",
			"ingress.cilium.io/loadbalancer-mode: shared; service.beta.kubernetes.io/aws-load-balancer-internal: true",
			"ingress.pomerium.io/pass_identity_headers: true",
			"tailscale.com/tags: tag:web",
			alb + "target-type: ip",
			publicALB + "security-groups: sg-1",
			"k8s.ngrok.com/modules: edge",
			"k8s.ngrok.com/traffic-policy: edge",
			"example.com/features: gzip,oidc",
			"example.com/requireLogin: true",
			"example.com/clients: 192.0.2.0/24",
			"example.com/trusted-ips: 192.0.2.0/24",
			"example.com/access-control: staff",
			"example.com/public: false",
			"example.com/disable-public-access: true",
			"example.com/enable-external-auth: true",
			"example.com/disable-auth: false",
			"sso.example.com/enabled: true",
			"causeway.io/source-range: 192.0.2.0/24",
		},
		"308": {
			"kubernetes.io/ingress.allow-http: false",
			"networking.gke.io/v1beta1.FrontendConfig: web",
			"traefik.ingress.kubernetes.io/router.entrypoints: websecure",
			"traefik.ingress.kubernetes.io/router.tls: true",
			"konghq.com/protocols: https",
			"haproxy.org/ssl-passthrough: true",
			"ingress.kubernetes.io/force-ssl-redirect: true",
			publicALB + `listen-ports: [{"HTTPS":443}]`,
			publicALB + "certificate-arn: arn",
		},
		"a": {
			"kubernetes.io/ingress.allow-http: true",
			"traefik.ingress.kubernetes.io/router.entrypoints: web,websecure",
			"haproxy.org/ssl-redirect: false",
			"haproxy.org/allow-list: 0.0.0.0/0, ::/0",
			"k8s.apisix.apache.org/cors-allow-origin: *",
			"k8s.apisix.apache.org/enable-csrf: false",
			"ingress.pomerium.io/allow_public_unauthenticated_access: true",
			publicALB + "ssl-policy: ELBSecurityPolicy-2016-08",
			publicALB + "group.name: internal",
			"projectcontour.io/websocket-routes: /",
			"networking.gke.io/managed-certificates: internal-auth",
			"example.com/enable-external-auth: false",
			"example.com/allow-public-access: true",
			"example.com/author: Ann",
			"example.com/description: The internal login page",
		},
	} {
		for _, annotations := range all {
			t.Run(annotations, func(t *testing.T) {
				w := ingressWith(t, annotations)
				w.expect("http://h/x", outcome)
				w.expectEvent("annotation ")
			})
		}
	}
}

func TestBookkeepingAnnotationsPass(t *testing.T) {
	w := ingressWith(t, strings.Join([]string{
		"cert-manager.io/private-key-rotation-policy: Always", "acme.cert-manager.io/http01-edit-in-place: true",
		"external-dns.alpha.kubernetes.io/access: private", "helm.sh/resource-policy: keep",
		"meta.helm.sh/release-name: auth", "argocd.argoproj.io/hook-delete-policy: HookSucceeded",
		"gethomepage.dev/widget.password: x", "kubernetes.io/tls-acme: true",
	}, "; "))
	w.expect("http://h/x", "a")
	w.expectEvent("")
}

func TestAnnotationsOfBackendServices(t *testing.T) {
	w := newIngressWorld(t, Config{})
	annotate := func(key, value string) {
		s := ingressService("shop", "a")
		s.Annotations = map[string]string{key: value}
		w.put(s)
	}
	w.put(ingressOf("web", "h Prefix / a"), ingressOf("other", "g Prefix / b"))

	annotate("cloud.google.com/backend-config", `{"default": "login"}`)
	w.expect("http://h/", "503", "http://g/", "b")
	w.expectEvent("backend-config of Service a is not supported. Its BackendConfig can require a sign-in")

	annotate("konghq.com/plugins", "key-auth")
	w.expect("http://h/", "503")

	// These concern the Service's own addresses.
	for _, key := range []string{"networking.gke.io/load-balancer-type", "service.beta.kubernetes.io/aws-load-balancer-scheme"} {
		annotate(key, "internal")
		w.expect("http://h/", "a")
		w.expectEvent("")
	}
}
