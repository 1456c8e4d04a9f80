package gateway

import (
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
)

func TestPrivateIngressIsNotServedInPublic(t *testing.T) {
	const shared, onGKE = ingressCilium + "loadbalancer-mode: shared", "networking.gke.io/load-balancer-type"
	for annotation, want := range map[string]string{
		onGKE + ": Internal": "503",
		onGKE + ": External": "a",
		"service.beta.kubernetes.io/aws-load-balancer-internal: true":   "503",
		"service.beta.kubernetes.io/aws-load-balancer-internal: false":  "a",
		"service.beta.kubernetes.io/aws-load-balancer-scheme: internal": "503",
		ingressCilium + "service-type: ClusterIP":                       "503",
		ingressCilium + "service-type: Cluster":                         "503",
	} {
		t.Run(annotation, func(t *testing.T) {
			w := newIngressWorld(t, Config{})
			w.put(ingressOf("web", "h Prefix / a", shared, annotation))
			w.expect("http://h/", want)
		})
	}

	class := &networkingv1.IngressClass{Name: ClassName, Annotations: map[string]string{onGKE: "Internal"}}
	class.Spec.Controller = IngressControllerName
	w := newIngressWorld(t, Config{})
	w.put(class, ingressOf("web", "h Prefix / a", onGKE+": Internal"))
	w.expect("http://h/", "a")

	class = class.DeepCopy()
	class.Spec.Parameters = &networkingv1.IngressClassParametersReference{Kind: "IngressClassParams", Name: "internal"}
	w.put(class)
	w.expect("http://h/", "0")
	w.expectEvent("spec.parameters")
}
