package gateway

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
)

// AnnotationExternalNames is "true" on a GatewayClass or IngressClass whose routes
// may have ExternalName Services as backends. It has no effect on other objects,
// because it lets a route's author connect from the nodes to any host.
const AnnotationExternalNames = "causeway.io/external-names"

func allowsExternalNames(classAnnotations map[string]string) bool {
	allowed, _ := strconv.ParseBool(strings.TrimSpace(classAnnotations[AnnotationExternalNames]))
	return allowed
}

var gatewayClassIDs = newView(classOf)

// allowsExternalNames reports whether all of the route's parents are Gateways of
// classes that allow them.
func (b *routeBuilder) allowsExternalNames() bool {
	return b.row.ID.Kind != routing.KindUDPRoute && !slices.ContainsFunc(b.attachments, func(a attachment) bool {
		if a.ancestor.Kind != routing.KindGateway {
			return true
		}
		id, _ := gatewayClassIDs.get(b.run, a.ancestor.Namespace, a.ancestor.Name)
		class, _ := classes.one(b.run, id, "")
		return !allowsExternalNames(class.annotations)
	})
}

// alias is what routes depend on of an ExternalName Service.
type alias struct {
	host  string
	ports []corev1.ServicePort
}

var aliases = newView(func(s *corev1.Service) alias {
	return alias{strings.TrimSuffix(strings.ToLower(s.Spec.ExternalName), "."), s.Spec.Ports}
})

// destination is where a reference to a Service port leads.
//
// The proxy uses up to 64 addresses of an external host, and IPv6 only if the name or the node has
// no IPv4.
type destination struct {
	servicePort
	// service is the one that has the endpoints, unless external is set to HOST:PORT.
	service  routing.ID
	external string
}

// destination is [resolver.servicePort] for a rule's backend. It follows an
// ExternalName if allowed, which is called only then, returns true.
func (r resolver) destination(
	from, id routing.ID, port intstr.IntOrString, protocol l4.Protocol, allowed func() bool,
) (to destination, p *problem) {
	if s, _ := r.service(id); !s.externalName || !allowed() {
		to.service = id
		to.servicePort, p = r.servicePort(id, port, protocol)
		return to, p
	}
	// Its filters would belong to its listed ports, which a reference need not use.
	if r.run.policiesFor(id, nil).restricts("") {
		return to, problemf(reasonClosed, "%s is not used, because its RoutePolicy cannot be enforced for an "+
			"ExternalName: target its routes instead", id)
	}
	a, _ := aliases.get(r.run, id.Namespace, id.Name)
	// DNS ignores an ExternalName's ports, so they need not be listed.
	listed := corev1.ServicePort{Port: port.IntVal}
	if i := slices.IndexFunc(a.ports, func(p corev1.ServicePort) bool {
		return cmp.Or(p.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP &&
			((port.Type == intstr.Int && p.Port == port.IntVal) || (port.Type == intstr.String && p.Name == port.StrVal))
	}); i >= 0 {
		listed = a.ports[i]
	}
	number := cmp.Or(listed.TargetPort.IntVal, listed.Port)
	if len(validation.IsValidPortNum(int(number))) > 0 {
		return to, problemf(gatewayv1.RouteReasonBackendNotFound, "%s has no TCP port %s", id, port.String())
	}
	if len(validation.IsDNS1123Subdomain(a.host)) > 0 {
		return to, problemf(gatewayv1.RouteReasonBackendNotFound, "the externalName of %s is not a DNS name", id)
	}
	target, inCluster := serviceAt(a.host)
	switch {
	case !inCluster:
		name := lb.Name{Namespace: id.Namespace, Name: id.Name}
		to.servicePort = newServicePort(name, listed.Name, listed.Port, corev1.ProtocolTCP, listed.AppProtocol)
		to.service = id
		to.external = net.JoinHostPort(a.host, strconv.Itoa(int(number)))
		return to, nil
	case target.Name == "":
		return to, problemf(gatewayv1.RouteReasonBackendNotFound,
			"the externalName of %s is inside the cluster, and must have the form NAME.NAMESPACE.svc.cluster.local", id)
	}
	// Otherwise an alias would be a way around ReferenceGrants.
	if p := r.permit(from, target); p != nil {
		return to, p
	}
	to.service = target.ID
	to.servicePort, p = r.servicePort(target.ID, intstr.FromInt32(number), protocol)
	return to, p
}

// serviceAt returns the Service or ServiceImport with a DNS name. inCluster is also
// set for the other names that only the cluster's DNS has.
func serviceAt(host string) (ref reference, inCluster bool) {
	rest, inCluster := strings.CutSuffix(host, ".svc.clusterset.local")
	ref.group = mcsv1beta1.GroupName
	ref.Kind = kindServiceImport
	if !inCluster {
		ref.group = ""
		ref.Kind = routing.KindService
		rest, inCluster = strings.CutSuffix(strings.TrimSuffix(host, ".cluster.local"), ".svc")
	}
	if labels := strings.Split(rest, "."); inCluster && len(labels) == 2 {
		ref.Name = labels[0]
		ref.Namespace = labels[1]
	}
	return ref, inCluster || strings.HasSuffix(host, ".cluster.local")
}
