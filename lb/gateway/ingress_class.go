package gateway

import (
	"errors"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing"
)

const (
	ciliumClassName      = "cilium"
	ciliumControllerName = "cilium.io/ingress-controller"
	// annotationIngressClass predates spec.ingressClassName, and overrides it.
	annotationIngressClass = "kubernetes.io/ingress.class"
)

// ingressClass is what Ingresses depend on of an IngressClass.
type ingressClass struct {
	controller  string
	annotations map[string]string
	// hasParameters is set if it refers to settings, which may ask for a private load balancer.
	hasParameters bool
}

// check returns why the class's load balancers cannot be served, or nil.
func (c ingressClass) check() error {
	if c.hasParameters {
		return errors.New("spec.parameters of the IngressClass is not supported: remove it, and use annotations")
	}
	return nil
}

var (
	ingressClasses = newView(func(c *networkingv1.IngressClass) ingressClass {
		return ingressClass{c.Spec.Controller, c.Annotations, c.Spec.Parameters != nil}
	})
	// defaultIngressClasses has the classes marked as default, under the zero ID.
	defaultIngressClasses = newTopic[age]("default IngressClasses")
)

func publishDefaultIngressClass(r *run, id routing.ID) {
	if c := get[*networkingv1.IngressClass](r, "", id.Name); c.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true" {
		defaultIngressClasses.publish(r, routing.ID{}, "", ageOf(c))
	}
}

// className returns the class that an Ingress names, or else the newest
// default class, which is the one that the API server would have assigned.
func (t *ingressTask) className() string {
	if name := t.ing.Annotations[annotationIngressClass]; name != "" {
		return name
	}
	if name := valueOr(t.ing.Spec.IngressClassName, ""); name != "" {
		return name
	}
	if defaults := defaultIngressClasses.all(t.run, routing.ID{}, ""); len(defaults) > 0 {
		return slices.MaxFunc(defaults, age.compare).id.Name
	}
	return ""
}

// servingClass returns the class whose settings and shared load balancer serve
// the Ingresses of a class, or "" if those belong to another controller.
//
// Cilium's IngressClass often outlives Cilium, or is copied to a new cluster
// with the other manifests. Cilium cannot be running where Causeway is the CNI
// plugin, so the class is left alone only in chained mode.
func (r *run) servingClass(name string) string {
	class, exists := ingressClasses.get(r, "", name)
	switch {
	case class.controller == IngressControllerName, !exists && name == ClassName:
		return name
	case !exists && name == ciliumClassName, class.controller == ciliumControllerName && !r.cfg.Chained:
		return r.ownClass()
	}
	return ""
}

// ownClass returns [ClassName], unless another controller has taken that name.
func (r *run) ownClass() string {
	if class, exists := ingressClasses.get(r, "", ClassName); exists && class.controller != IngressControllerName {
		return ""
	}
	return ClassName
}

// isCiliumClass reports whether a class's Ingresses were written for Cilium.
func (r *run) isCiliumClass(name string) bool {
	class, _ := ingressClasses.get(r, "", name)
	return name == ciliumClassName || class.controller == ciliumControllerName
}
