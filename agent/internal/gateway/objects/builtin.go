package objects

import (
	"maps"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

const kindNamespace = "Namespace"

var builtinClasses = []routing.ID{
	{Kind: "GatewayClass", Name: gateway.ClassName}, {Kind: routing.KindIngressClass, Name: gateway.ClassName},
}

// builtin returns the object that exists unless one is applied in its place, or nil.
func builtin(id routing.ID) gateway.Object {
	meta := metav1.ObjectMeta{Name: id.Name}
	switch {
	case id == builtinClasses[0]:
		return &gatewayv1.GatewayClass{
			ObjectMeta: meta, Spec: gatewayv1.GatewayClassSpec{ControllerName: gateway.ControllerName},
		}
	case id == builtinClasses[1]:
		meta.Annotations = map[string]string{networkingv1.AnnotationIsDefaultIngressClass: "true"}
		return &networkingv1.IngressClass{
			ObjectMeta: meta, Spec: networkingv1.IngressClassSpec{Controller: gateway.IngressControllerName},
		}
	case id.Kind == kindNamespace:
		return namespace(id.Name, nil)
	}
	return nil
}

// namespace adds the label that an API server gives every Namespace.
func namespace(name string, labels map[string]string) *corev1.Namespace {
	all := map[string]string{}
	maps.Copy(all, labels)
	all[corev1.LabelMetadataName] = name
	return &corev1.Namespace{Name: name, Labels: all}
}

// annotationsOf returns what the translator needs of a local Service's annotations. Those
// of other programs, which peers never get, may protect the Ingresses in front of it.
func annotationsOf(s lb.Service) map[string]string {
	all := map[string]string{}
	ours := s.Exported().Annotations
	for key, value := range s.Annotations {
		if _, isOurs := ours[key]; !isOurs {
			all[key] = value
		}
	}

	if s.Shared {
		all[lb.AnnotationGlobal] = "true"
	}
	return all
}

// service returns the Service that a name stands for in cluster self, or nil. As
// for pods, a local one that is not global hides those of other clusters.
func service(name lb.Name, self string, declared []lb.Service) *corev1.Service {
	used := slices.DeleteFunc(slices.Clone(declared), func(s lb.Service) bool { return !s.Global || s.Cluster == self })
	if local := (lb.ServiceView{Declared: declared}).Of(self); local != nil && local.Global {
		used = slices.Insert(used, 0, *local)
	} else if local != nil {
		used = []lb.Service{*local}
	}
	if len(used) == 0 {
		return nil
	}
	out := &corev1.Service{Namespace: name.Namespace, Name: name.Name}
	if used[0].Cluster == self {
		out.Annotations = annotationsOf(used[0])
	}
	if used[0].Cluster == self {
		out.Spec.Selector = used[0].Selector
	}
	if used[0].Headless {
		out.Spec.ClusterIP = corev1.ClusterIPNone
	}
	for _, s := range used {
		for _, p := range s.Ports {
			port := corev1.ServicePort{
				Name: p.Name, Protocol: corev1.Protocol(p.Protocol), Port: int32(p.Port), AppProtocol: &p.AppProtocol,
				TargetPort: intstr.FromInt32(int32(p.TargetPort)),
			}
			if p.TargetName != "" { // It keeps the number, for pods without the name's label.
				port.TargetPort.Type = intstr.String
				port.TargetPort.StrVal = p.TargetName
			}
			if p.AppProtocol == "" {
				port.AppProtocol = nil
			}
			if !slices.ContainsFunc(out.Spec.Ports, func(has corev1.ServicePort) bool {
				return has.Port == port.Port && has.Protocol == port.Protocol
			}) {
				out.Spec.Ports = append(out.Spec.Ports, port)
			}
		}
	}
	return out
}

func node(n identity.Node) *corev1.Node {
	out := &corev1.Node{Name: n.Name}
	out.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	for _, a := range []netip.Addr{n.Address, n.OtherAddress} {
		if a.IsValid() {
			out.Status.Addresses = append(out.Status.Addresses, corev1.NodeAddress{
				Type: corev1.NodeInternalIP, Address: a.String(),
			})
		}
	}
	return out
}
