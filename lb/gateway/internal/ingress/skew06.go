package ingress

import (
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/annotations"
	"causeway/lb"
)

// backendAnnotations is a Resolver that has only the annotations of Services.
type backendAnnotations struct {
	Resolver
	services map[lb.Name]map[string]string
}

func (b backendAnnotations) Annotations(service lb.Name) map[string]string {
	return OfBackend(b.services[service])
}

// UnreadEffects returns why the annotations that no rule reads close an Ingress, or "", and
// whether they redirect it to HTTPS. 0.6.0 ignores most of them, and all of a Service's.
func UnreadEffects(ing *networkingv1.Ingress, services map[lb.Name]map[string]string) (closed string, redirected bool) {
	t := &translation{Ingress: ing, read: map[string]bool{}}
	t.Resolver = backendAnnotations{services: services}
	for key := range ing.Annotations {
		_, known := annotations.Lookup(key)
		t.read[key] = known && hasAnyPrefix(key, nginx, cilium, ciliumOld)
	}

	var s settings
	t.loadBalancer()
	t.errorPages()
	t.reportUnread(&s)

	if t.closed != nil {
		return t.closed.Reason, false
	}
	return "", s.redirectAll
}

// InvalidPath returns a path whose requests get 503, or "". 0.6.0 passes them to other rules.
func InvalidPath(ing *networkingv1.Ingress, o Options) string {
	t := &translation{Ingress: ing, Options: o, read: map[string]bool{}}
	t.cilium = t.isForCilium()
	s := &settings{regex: t.flag(t.get(nginx+"use-regex"), false, false)}
	t.rewrites(s)

	for _, site := range t.sites() {
		for _, p := range site.paths {
			if _, valid := t.match(p, s, s.rewrites(site.paths)); !valid {
				return p.Path
			}
		}
	}
	return ""
}
