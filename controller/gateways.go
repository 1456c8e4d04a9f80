package controller

import (
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/controller/pool"
	"causeway/gateway"
	"causeway/internal/routing"
	"causeway/k8s/objects"
)

// gateways is the task for Gateway API and Ingress.
type gateways struct {
	translator *gateway.Translator
	// placeholders holds the Services whose placeholder has been applied.
	placeholders map[routing.ID]types.UID
}

func newGateways(cfg gateway.Config, p pool.Pool, bundle string) *gateways {
	cfg.BundleVersion = bundle
	if !p.Empty() {
		cfg.InPool = p.Contains
	}
	return &gateways{translator: gateway.New(cfg), placeholders: map[routing.ID]types.UID{}}
}

func (g *gateways) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	var external []*corev1.Service
	for id, o := range changed {
		if o == nil {
			g.translator.Delete(id)
			delete(g.placeholders, id)
			continue
		}
		g.translator.Put(o)
		if s, ok := o.(*corev1.Service); ok && generated(s) && assignedByOther(s) && g.placeholders[id] != s.UID {
			g.placeholders[id] = s.UID
			external = append(external, s)
		}
	}
	changes := g.translator.Flush(time.Now())
	return changes.Rows, func(w *objects.Writer) {
		for _, id := range changes.ServicesGone {
			w.DeleteService(id)
		}
		for _, s := range changes.Services {
			w.ApplyService(s)
		}
		for _, s := range external {
			w.ApplySlice(s, placeholder(s))
		}
		for _, o := range changes.Statuses {
			w.Status(o)
		}
		for _, e := range changes.Events {
			w.Warn(e.Object, e.Reason, e.Message)
		}
	}
}

// generated reports whether a Service is the load balancer of a Gateway or of
// Ingresses.
func generated(s *corev1.Service) bool {
	return s.Labels[gateway.LabelServiceProxy] == gateway.ServiceProxyName
}

// placeholder returns a slice with one ready endpoint, because MetalLB does not
// announce a Service that has none. The address is from a documentation range,
// and gets no traffic: Service proxies ignore the Service.
func placeholder(s *corev1.Service) *discoveryv1.EndpointSlice {
	family, address := discoveryv1.AddressTypeIPv4, "192.0.2.1"
	if slices.Index(s.Spec.IPFamilies, corev1.IPv6Protocol) == 0 {
		family, address = discoveryv1.AddressTypeIPv6, "2001:db8::1"
	}
	return &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: discoveryv1.SchemeGroupVersion.String(), Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{
			Namespace: s.Namespace, Name: s.Name + "-placeholder",
			Labels: map[string]string{
				discoveryv1.LabelServiceName: s.Name, discoveryv1.LabelManagedBy: "gateway.causeway.io",
				gateway.LabelServiceProxy: gateway.ServiceProxyName,
			},
			OwnerReferences: []metav1.OwnerReference{{
				APIVersion: "v1", Kind: routing.KindService, Name: s.Name, UID: s.UID,
			}},
		},
		AddressType: family,
		Endpoints: []discoveryv1.Endpoint{{
			Addresses: []string{address}, Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
		}},
	}
}
