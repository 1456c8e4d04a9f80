package ingress

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/annotations"
	"causeway/lb"
)

// This file handles the annotations that no rule has read, of an Ingress and of its
// backends' Services.

// bookkeepers are the domains of programs that never decide about an Ingress's requests.
// Their annotations often have the words of an access control.
var bookkeepers = strings.Fields(`
	cert-manager.io certmanager.k8s.io cert.gardener.cloud dns.gardener.cloud
	external-dns.alpha.kubernetes.io external-dns.kubernetes.io

	helm.sh argoproj.io fluxcd.io k14s.io werf.io pulumi.com spinnaker.io cattle.io skaffold.dev
	kubectl.kubernetes.io app.kubernetes.io config.kubernetes.io config.k8s.io checksum
	kyverno.io kube-linter.io checkov.io polaris.fairwinds.com

	gethomepage.dev hajimari.io stakater.com pawelmalak homer.rajsingh.info backstage.io
	prometheus.io datadoghq.com gatus.io gatus.home-operations.com
`)

// records are what Kubernetes and GKE write, or what only selects a controller or an issuer.
var records = []string{
	"kubernetes.io/ingress.class", "kubernetes.io/tls-acme", "kubernetes.io/change-cause", "kubernetes.io/description",
	"cloud.google.com/neg", "cloud.google.com/neg-status", oldNginx + "backends", oldNginx + "url-map",
	oldNginx + "forwarding-rule", oldNginx + "https-forwarding-rule", oldNginx + "target-proxy",
	oldNginx + "https-target-proxy", oldNginx + "ssl-cert",
}

// ofServices are the domains of annotations that concern a Service's own addresses, or
// its pods' sidecars. Whoever enforces them keeps doing so.
var ofServices = strings.Fields(`
	causeway.io cilium.io io.cilium service.kubernetes.io service.beta.kubernetes.io service.alpha.kubernetes.io
	topology.kubernetes.io metallb.io metallb.universe.tf kube-vip.io oraclecloud.com tailscale.com
	service.beta.openshift.io service.alpha.openshift.io istio.io linkerd.io consul.hashicorp.com kuma.io
`)

var ofLoadBalancer = anyOf(`load-?balancer -elb- -l4-`)

// privateByDefault lists the controllers that keep the public out unless an annotation lets it in.
var privateByDefault = []struct{ prefix, name, value string }{
	{"alb.ingress.kubernetes.io/", "scheme", "internet-facing"},
	{"ingress.pomerium.io/", "allow_public_unauthenticated_access", "true"},
	{"tailscale.com/", "funnel", "true"},
}

func inDomains(key string, domains []string) bool {
	prefix, _, _ := strings.Cut(key, "/")
	return slices.ContainsFunc(domains, func(d string) bool { return prefix == d || strings.HasSuffix(prefix, "."+d) })
}

func isBookkeeping(key string) bool {
	return inDomains(key, bookkeepers) || slices.Contains(records, key)
}

// OfBackend returns those of a Service's annotations that may be meant for the
// Ingresses in front of it.
func OfBackend(all map[string]string) (kept map[string]string) {
	for key, value := range all {
		if isBookkeeping(key) || inDomains(key, ofServices) || ofLoadBalancer.MatchString(words(key)) {
			continue
		}
		if kept == nil {
			kept = map[string]string{}
		}
		kept[key] = value
	}
	return kept
}

// reportUnread closes the Ingress, redirects it to HTTPS or warns, for each annotation
// that nothing has read.
func (t *translation) reportUnread(s *settings) {
	for _, key := range slices.Sorted(maps.Keys(t.Annotations)) {
		if key == lb.AnnotationOnlyClusters {
			t.close(key, "applies only to Services. Move it to the backends")
			continue
		}
		if t.read[key] || isBookkeeping(key) || isReadElsewhere(key) || t.needsNoAction(key) {
			continue
		}

		p := t.purposeOf(key)
		t.report(key, key, p, s)
		if p == protects {
			t.noteGuard(key, s)
		}
	}

	for _, c := range privateByDefault {
		if t.hasPrefix(c.prefix) && t.Annotations[c.prefix+c.name] != c.value {
			t.close(c.prefix+c.name, "is not "+c.value+", so that controller would keep the public out. "+
				"Restrict the Ingress with a RoutePolicy or an internal load balancer, and remove the controller's annotations")
		}
	}

	for _, service := range backendServices(t.Ingress) {
		all := t.Resolver.Annotations(service)
		for _, key := range slices.Sorted(maps.Keys(all)) {
			t.report(key+" of Service "+service.Name, key, purposeOf(key, all[key]), s)
		}
	}
}

// isReadElsewhere reports whether the Ingress's load balancer or DNS names depend on an annotation.
func isReadElsewhere(key string) bool {
	if hasAnyPrefix(key, nginx, cilium, ciliumOld) {
		return false
	}

	a, known := annotations.Lookup(key)
	return (known && slices.Contains(a.On, "Ingress")) || isForLoadBalancer(key)
}

// purposeOf also considers the annotations that qualify one of the Ingress's.
func (t *translation) purposeOf(key string) purpose {
	const alb = "alb.ingress.kubernetes.io/"
	_, name, _ := strings.Cut(key, "/")

	switch {
	case strings.HasPrefix(name, "auth-tls-") && t.Annotations[nginx+"auth-tls-verify-client"] == "off":
		return tunes
	case key == alb+"certificate-arn" && t.Annotations[alb+"listen-ports"] == "":
		return requiresHTTPS // Port 443 is then the only one.
	}
	return purposeOf(key, t.Annotations[key])
}

// The parts of the warnings about annotations that ingress-nginx ignores too.
const (
	UnknownToNginx      = "ingress-nginx does not have it either: check its spelling"
	OfAnotherController = "It belongs to another controller: use ingress-nginx's annotation, a RoutePolicy or an HTTPRoute"
)

// report acts on one annotation, which the messages call subject.
func (t *translation) report(subject, key string, p purpose, s *settings) {
	switch {
	case p == protects:
		t.close(subject, "is not supported. "+insteadOfAnnotation(subject, key, p))
	case p == requiresHTTPS:
		s.redirectAll = true
		t.warn(ReasonUnsupported, "annotation %s is not supported. It may rule out plain HTTP, so that is redirected "+
			"to HTTPS, which needs a certificate. Replace it with %sforce-ssl-redirect", subject, nginx)
	case strings.Contains(key, "/"): // A key without a prefix is the user's own note.
		t.warn(ReasonUnsupported, "annotation %s is not supported and has no effect. %s",
			subject, insteadOfAnnotation(subject, key, p))
	}
}

func insteadOfAnnotation(subject, key string, p purpose) string {
	const useRoutePolicy = "Use a RoutePolicy, which has authentication, source ranges and rate limits"

	switch name, isNginx := strings.CutPrefix(key, nginx); {
	case isNginx && subject != key:
		return "It applies only to Ingresses: move it there"
	case isNginx:
		return cmp.Or(unsupportedAnnotations[name].instead, UnknownToNginx)
	case hasAnyPrefix(key, cilium, ciliumOld):
		return noReplacement + ": WebSockets and TCP keepalives need no setting"
	case p == protects && strings.HasSuffix(key, "google.com/backend-config"):
		return "Its BackendConfig can require a sign-in (IAP) or a Cloud Armor policy. " + useRoutePolicy
	case p == protects:
		return useRoutePolicy
	}
	return OfAnotherController
}

// backendServices returns the Services that an Ingress names, sorted.
func backendServices(ing *networkingv1.Ingress) (services []lb.Name) {
	names := map[string]bool{}
	add := func(b *networkingv1.IngressBackend) {
		if b != nil && b.Service != nil {
			names[b.Service.Name] = true
		}
	}

	add(ing.Spec.DefaultBackend)
	for _, rule := range ing.Spec.Rules {
		for _, p := range cmp.Or(rule.HTTP, &networkingv1.HTTPIngressRuleValue{}).Paths {
			add(&p.Backend)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(names)) {
		services = append(services, lb.Name{Namespace: ing.Namespace, Name: name})
	}
	return services
}
