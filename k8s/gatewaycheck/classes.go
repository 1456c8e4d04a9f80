package gatewaycheck

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

const (
	ciliumClass      = "cilium"
	ciliumController = "cilium.io/ingress-controller"
	// nginxController starts the names in ingress-nginx's docs and chart.
	nginxController = "k8s.io/"
)

func namedClass(ing *networkingv1.Ingress) string {
	return cmp.Or(ing.Annotations["kubernetes.io/ingress.class"], *cmp.Or(ing.Spec.IngressClassName, new(string)))
}

func (c *check) class(name string) *networkingv1.IngressClass {
	class, _ := c.objects[routing.ID{Kind: routing.KindIngressClass, Name: name}].(*networkingv1.IngressClass)
	return class
}

// defaultClass returns the name of the newest default class, or "".
func (c *check) defaultClass() (name string) {
	var newest *networkingv1.IngressClass
	for _, class := range c.classes {
		if class.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true" &&
			(newest == nil || !class.CreationTimestamp.Before(&newest.CreationTimestamp)) {
			newest = class
			name = class.Name
		}
	}
	return name
}

func (c *check) classOf(ing *networkingv1.Ingress) string {
	return cmp.Or(namedClass(ing), c.defaultClass())
}

// handedOver returns the classes as they are once Causeway has taken them over.
// Each keeps its name, so that Ingresses share a load balancer as they do today.
func (c *check) handedOver() map[string]*networkingv1.IngressClass {
	classes := map[string]*networkingv1.IngressClass{}
	take := func(name string) {
		class := c.class(name).DeepCopy()
		if (class == nil && name == ciliumClass) || (class != nil && class.Spec.Controller == ciliumController) {
			return // Causeway serves these as they are, with Cilium's defaults.
		}
		class = cmp.Or(class, &networkingv1.IngressClass{})
		class.Name = name
		class.Spec.Controller = gateway.IngressControllerName
		classes[name] = class
	}
	for _, ing := range all[*networkingv1.Ingress](c) {
		if name := c.classOf(ing); name != "" && classes[name] == nil {
			take(name)
		}
	}
	if c.defaultClass() == "" {
		take(gateway.ClassName)
		if own := classes[gateway.ClassName]; own != nil {
			metav1.SetMetaDataAnnotation(&own.ObjectMeta, networkingv1.AnnotationIsDefaultIngressClass, "true")
		}
	}
	return classes
}

func isNginx(controller string) bool {
	return strings.HasPrefix(controller, nginxController) && strings.Contains(controller, "nginx")
}

// noteController warns that a verdict means less for a controller whose settings
// Causeway does not know.
func (c *check) noteController(name string) {
	class := c.class(name)
	if class == nil {
		return
	}
	if by := class.Spec.Controller; !isNginx(by) && by != ciliumController && by != gateway.IngressControllerName {
		c.note("The class %s belongs to %s. Access controls in its own resources and settings are not checked", name, by)
	}
}

var (
	// privateClass matches the names that say so, and those of controllers that never serve the public by default.
	privateClass = regexp.MustCompile(`internal|private|intranet|tailscale|pomerium|(^|[-.])(int|priv|vpn|lan|ilb|rilb)($|[-.])`)
	// publicOnRequest has, by class, the annotation and value with which such a controller serves the public.
	publicOnRequest = map[string][2]string{
		"alb":       {"alb.ingress.kubernetes.io/scheme", "internet-facing"},
		"pomerium":  {"ingress.pomerium.io/allow_public_unauthenticated_access", "true"},
		"tailscale": {"tailscale.com/funnel", "true"},
	}
)

// lostPrivacy reports an Ingress whose class keeps the public out today. Causeway's load
// balancer does so only if annotations ask for that.
func (c *check) lostPrivacy(ing *networkingv1.Ingress, name string, out outcome) []Finding {
	class := cmp.Or(c.class(name), &networkingv1.IngressClass{})
	opener, hasOpener := publicOnRequest[name]
	isPrivate := hasOpener || privateClass.MatchString(name)
	if !isPrivate || (hasOpener && ing.Annotations[opener[0]] == opener[1]) {
		return nil
	}

	isServed := class.Spec.Controller == gateway.IngressControllerName || class.Spec.Controller == ciliumController
	if isServed || !out.admitsAnybody(objects.IDOf(ing)) {
		return nil
	}
	return []Finding{{Verdict: Exposed, Field: "spec.ingressClassName", Message: fmt.Sprintf(
		"the class %s seems to be private, but its load balancer would be public. Give the IngressClass the "+
			"annotations of an internal load balancer, or %s, when you hand it over", name, gateway.AnnotationSourceRanges)}}
}

// admitsAnybody reports whether an Ingress has a rule that is neither closed nor limited to some addresses.
func (out outcome) admitsAnybody(id routing.ID) bool {
	hasSources := func(f routing.Filter) bool { return f.Sources != nil && len(f.Sources.Allow) > 0 }
	return slices.ContainsFunc(cmp.Or(out.routes[id], &routing.Route{}).Rules, func(r routing.Rule) bool {
		return r.Closed == nil && !slices.ContainsFunc(r.Filters, hasSources)
	})
}
