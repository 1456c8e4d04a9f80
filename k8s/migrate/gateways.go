package migrate

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"causeway/k8s/gatewaycheck"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate/internal/metallb"
	"causeway/lb/routing"
)

func (o *object) fields() (t tree) {
	_ = json.Unmarshal(o.JSON, &t) // It has been decoded before.
	return t
}

// ownsClass reports whether a GatewayClass or IngressClass is Cilium's.
func (c *check) ownsClass(kind, name string) bool {
	if class := c.objects[routing.ID{Kind: kind, Name: name}]; class != nil {
		spec := at[tree](class.fields(), "spec")
		return spec["controllerName"] == "io.cilium/gateway-controller" || spec["controller"] == "cilium.io/ingress-controller"
	}
	return name == "cilium"
}

// generatedServices returns the load balancers that Cilium creates for Gateways and
// Ingresses. Each has the kind and the name of its owner.
func (c *check) generatedServices() (all []corev1.Service) {
	for _, o := range c.all(routing.KindGateway, routing.KindIngress) {
		var spec struct {
			GatewayClassName string
			Infrastructure   struct{ Annotations map[string]string }
		}
		_ = json.Unmarshal(o.Spec, &spec) // What is malformed requests nothing.

		s := corev1.Service{ObjectMeta: o.Metadata, Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer}}
		s.APIVersion = o.APIVersion
		s.Kind = o.Kind
		if o.Kind == routing.KindGateway {
			s.Annotations = labels.Merge(s.Annotations, spec.Infrastructure.Annotations)
		}
		asksCilium := o.Kind == routing.KindGateway && metallb.RequestedIPs(s) != ""
		if asksCilium || c.ownsClass("GatewayClass", spec.GatewayClassName) || (o.Kind == routing.KindIngress && c.servesIngress(o)) {
			all = append(all, s)
		}
	}
	return all
}

func checkGateways(c *check) {
	c.needsGateway = c.cilium.On("enable-gateway-api", "enable-ingress-controller")
	for _, o := range c.all(routing.KindGateway) {
		if c.ownsClass("GatewayClass", at[string](o.fields(), "spec.gatewayClassName")) {
			c.needsGateway = true
			c.Replace.add(differs, o.subject(), "Set gatewayClassName: causeway")
		}
	}
	for _, o := range c.all(kindClassConfig) {
		v := differs
		if at[[]any](o.fields(), "spec.service.loadBalancerSourceRanges") != nil {
			v = exposed
		}
		c.Replace.add(v, o.subject(), "Causeway does not read it: set the load balancer's options and "+
			"causeway.io/source-ranges as annotations of each Gateway")
	}
	checkIngresses(c)
}

// servesIngress reports whether an Ingress has one of Cilium's classes.
func (c *check) servesIngress(o *object) bool {
	class := cmp.Or(o.Metadata.Annotations["kubernetes.io/ingress.class"], at[string](o.fields(), "spec.ingressClassName"))
	if class != "" {
		return c.ownsClass(routing.KindIngressClass, class)
	}

	return c.cilium.On("ingressController.default") || slices.ContainsFunc(c.all(routing.KindIngressClass), func(o *object) bool {
		return c.ownsClass(o.Kind, o.Metadata.Name) && o.Metadata.Annotations["ingressclass.kubernetes.io/is-default-class"] == "true"
	})
}

// checkIngresses runs "gateway check" on the objects that Cilium serves.
func checkIngresses(c *check) {
	var in manifestfile.Input
	for _, o := range c.all(routing.KindIngress, routing.KindIngressClass, routing.KindEnvoyConfig,
		routing.KindClusterwideEnvoyConfig, "ReferenceGrant") {
		if o.Kind != routing.KindIngress || c.servesIngress(o) {
			in.Items = append(in.Items, o.Item)
		}
	}

	report := gatewaycheck.Input(in, c.options.Namespace)
	for _, problem := range report.Errors {
		c.fail(subject{}, problem)
	}
	for _, o := range report.Objects {
		c.needsGateway = c.needsGateway || o.Verdict != gatewaycheck.Ignored
		for _, f := range o.Findings {
			if f.Verdict != works {
				c.Replace.add(f.Verdict, c.objects[o.ID].subject(), strings.TrimPrefix(f.Field+": "+f.Message, ": "))
			}
		}
	}
}
