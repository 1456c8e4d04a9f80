package gateway

import (
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb"
	"causeway/lb/gateway/internal/ingress"
)

// UnreadEffects returns why other controllers' annotations close an Ingress, or "", and whether
// they redirect it to HTTPS. services has the annotations of each Service. 0.6.0 ignores most.
func UnreadEffects(ing *networkingv1.Ingress, services map[lb.Name]map[string]string) (closed string, redirected bool) {
	return ingress.UnreadEffects(ing, services)
}

// InvalidPath returns an Ingress's path whose requests get 503, or "". 0.6.0 skips that path.
func InvalidPath(ing *networkingv1.Ingress) string {
	class := ing.Spec.IngressClassName
	return ingress.InvalidPath(ing, ingress.Options{CheckRegex: checkRegex, CiliumClass: class != nil && *class == ciliumClassName})
}
