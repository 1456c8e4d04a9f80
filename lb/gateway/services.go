package gateway

import (
	"cmp"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

const kindServiceImport = "ServiceImport"

// service is what routes depend on of a Service or ServiceImport.
type service struct {
	ports                  []servicePort
	headless, externalName bool
}

type servicePort struct {
	ref      routing.ServicePort
	name     string
	number   int32
	protocol l4.Protocol
	// appProtocol is as in the manifest: see [lb.ParseAppProtocol].
	appProtocol string
}

func newServicePort(of lb.Name, name string, number int32, protocol corev1.Protocol, app *string) servicePort {
	return servicePort{
		ref:  routing.ServicePort{Service: of, Port: cmp.Or(name, strconv.Itoa(int(number)))},
		name: name, number: number, protocol: cmp.Or(l4.Protocol(protocol), l4.TCP), appProtocol: valueOr(app, ""),
	}
}

var (
	services = newView(func(s *corev1.Service) service {
		out := service{headless: s.Spec.ClusterIP == corev1.ClusterIPNone, externalName: s.Spec.Type == corev1.ServiceTypeExternalName}
		for _, p := range s.Spec.Ports {
			out.ports = append(out.ports, newServicePort(lb.Name{Namespace: s.Namespace, Name: s.Name}, p.Name, p.Port, p.Protocol, p.AppProtocol))
		}
		return out
	})
	serviceImports = newView(func(s *mcsv1beta1.ServiceImport) service {
		out := service{headless: s.Spec.Type == mcsv1beta1.Headless}
		derived := lb.DerivedName(lb.Name{Namespace: s.Namespace, Name: s.Name})
		for _, p := range s.Spec.Ports {
			out.ports = append(out.ports, newServicePort(derived, p.Name, p.Port, p.Protocol, p.AppProtocol))
		}
		return out
	})
)

// service returns a Service or ServiceImport.
func (r resolver) service(id routing.ID) (service, bool) {
	if id.Kind == kindServiceImport {
		return serviceImports.get(r.run, id.Namespace, id.Name)
	}
	return services.get(r.run, id.Namespace, id.Name)
}

// servicePort finds a port of a Service or ServiceImport by number or name.
func (r resolver) servicePort(id routing.ID, port intstr.IntOrString, protocol l4.Protocol) (servicePort, *problem) {
	s, exists := r.service(id)
	switch {
	case !exists:
		return servicePort{}, problemf(gatewayv1.RouteReasonBackendNotFound, "%s does not exist", id)
	case s.externalName:
		return servicePort{}, problemf(gatewayv1.RouteReasonInvalidKind, "%s has type ExternalName, which only a rule of "+
			"a Gateway or Ingress can use, and only if its class has the annotation %s", id, AnnotationExternalNames)
	}
	reason := gatewayv1.RouteReasonBackendNotFound
	for _, p := range s.ports {
		if (port.Type == intstr.Int && p.number == port.IntVal) || (port.Type == intstr.String && p.name == port.StrVal) {
			if p.protocol == protocol {
				return p, nil
			}
			reason = gatewayv1.RouteReasonUnsupportedProtocol
		}
	}
	return servicePort{}, &problem{string(reason), fmt.Sprintf("%s has no %s port %s", id, protocol, port.String())}
}
