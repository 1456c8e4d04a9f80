package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/internal/l4"
	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// The listeners of an Ingress load balancer.
var (
	ingressHTTP  = routing.Listener{Name: "http", Protocol: routing.HTTP, Port: 80}
	ingressHTTPS = routing.Listener{Name: "https", Protocol: routing.HTTPS, Port: 443}
)

// ingressBalancer is the listeners that a load balancer should have.
type ingressBalancer struct {
	listeners []routing.Listener
	// invalid is why its settings are unusable. It then keeps its address, but
	// serves nothing.
	invalid string
}

var (
	// sharedUsers has a creation time from each user of a class's load balancer.
	sharedUsers      = newTopic[int64]("users of shared load balancers")
	ingressBalancers = newTopic[ingressBalancer]("Ingress load balancers")
)

// newIngressRequest applies layers of annotations, later ones overriding.
func (r *run) newIngressRequest(layers ...map[string]string) (b balancerRequest, err error) {
	b.annotations = map[string]string{}
	for _, layer := range layers {
		ingress.DropAddressRequests(b.annotations)
		maps.Copy(b.annotations, ingress.ForService(layer))
	}
	if b.settings, err = parseSettings(r.cfg.Addresses, layers...); err != nil {
		return b, err
	}
	// A class's addresses belong to its shared load balancer alone.
	if list := layers[len(layers)-1][AnnotationRequestedIPs]; list != "" {
		for text := range strings.SplitSeq(list, ",") {
			a, err := parseAddress(text)
			if err != nil {
				return b, fmt.Errorf("annotation %s: %w", AnnotationRequestedIPs, err)
			}
			b.addresses = append(b.addresses, a)
		}
	}
	slices.SortFunc(b.addresses, netip.Addr.Compare)
	b.addresses = slices.Compact(b.addresses)
	return b, nil
}

func (b *balancerRequest) publishForIngress(r *run, listeners []routing.Listener, invalid error) {
	want := ingressBalancer{listeners: listeners}
	invalid = cmp.Or(invalid, b.adoptSourceRanges(r.cfg))
	if invalid != nil {
		// The request may lack its source ranges, addresses or class.
		want = ingressBalancer{invalid: invalid.Error()}
		b.keepService(r)
	} else {
		b.publish(r)
	}
	ingressBalancers.publish(r, b.age.id, "", want)
}

// requestShared is as old as its oldest Ingress, so that a first Ingress does
// not take the nodes' ports from a Gateway.
func requestShared(r *run, id routing.ID) {
	class, _ := ingressClasses.get(r, "", id.Name)
	b, err := r.newIngressRequest(class.annotations)
	if err != nil {
		err = fmt.Errorf("%s: %w", id, err)
	}
	b.age = age{slices.Min(sharedUsers.all(r, id, "")), id}
	b.namespace = r.cfg.Namespace
	b.ports = []routing.Port{{Protocol: l4.TCP, Number: ingressHTTP.Port}, {Protocol: l4.TCP, Number: ingressHTTPS.Port}}
	b.publishForIngress(r, []routing.Listener{ingressHTTP, class.httpsListener(r)}, cmp.Or(err, class.check()))
}

// sharedOwner starts the owner annotation of a shared load balancer's Service.
const sharedOwner = routing.KindIngressClass + " "

func isSharedService(o Object) bool {
	return isGenerated(o) && strings.HasPrefix(o.GetAnnotations()[annotationOwner], sharedOwner)
}

// keepShared keeps a shared load balancer that has an address, which DNS may
// point to, after its last Ingress is gone. Deleting the Service releases it.
func keepShared(r *run, id routing.ID) {
	s := get[*corev1.Service](r, id.Namespace, id.Name)
	class := strings.TrimPrefix(s.Annotations[annotationOwner], sharedOwner)
	if id.Namespace == r.cfg.Namespace && s.DeletionTimestamp == nil && len(s.Status.LoadBalancer.Ingress) > 0 && r.servingClass(class) == class {
		sharedUsers.publish(r, routing.ID{Kind: routing.KindIngressClass, Name: class}, "", math.MaxInt64)
	}
}

func (t *ingressTask) requestDedicated(className string) {
	want := t.accepted.LoadBalancer
	class, _ := ingressClasses.get(t.run, "", className)
	own := map[string]string{}
	if want.Class != "" {
		own[AnnotationLoadBalancerClass] = want.Class
	}
	if want.HostPort != 0 {
		own[AnnotationAddresses] = string(Nodes)
	} else if want.Type != "" {
		own[AnnotationAddresses] = string(LoadBalancer)
	}
	b, err := t.run.newIngressRequest(class.annotations, own, t.ing.Annotations)
	b.age = ageOf(t.ing)
	b.namespace = t.ing.Namespace
	b.owner = ownerReference(networkingv1.SchemeGroupVersion.String(), t.ing)
	b.labels = ingress.ForService(t.ing.Labels)
	b.serviceType = want.Type
	b.trafficPolicy = want.TrafficPolicy
	listeners := []routing.Listener{ingressHTTP, class.httpsListener(t.run)}
	if want.HostPort != 0 {
		// A port has one protocol here, whereas Cilium detects TLS on it.
		only := ingressHTTP
		if len(t.ing.Spec.TLS) > 0 || len(t.accepted.Passthrough) > 0 {
			only = class.httpsListener(t.run)
		}
		only.Port = want.HostPort
		listeners = []routing.Listener{only}
	}
	for _, l := range listeners {
		nodePort := want.HTTPNodePort
		if l.Protocol == routing.HTTPS {
			nodePort = want.HTTPSNodePort
		}
		b.ports = append(b.ports, routing.Port{Protocol: l4.TCP, Number: l.Port, NodePort: nodePort})
	}
	b.publishForIngress(t.run, listeners, cmp.Or(err, class.check()))
}

// ingressListeners returns the listeners that a load balancer serves, and why
// it lacks others.
func (r *run) ingressListeners(id routing.ID) (served []routing.Listener, problems []string) {
	want, _ := ingressBalancers.one(r, id, "")
	got, _ := balancers.one(r, id, "")
	for _, l := range want.listeners {
		if why := got.unavailable[portName(l4.TCP, l.Port)]; why != "" {
			problems = append(problems, why)
		} else {
			served = append(served, l)
		}
	}
	if want.invalid != "" {
		problems = append(problems, want.invalid+". Nothing is served until that is fixed")
	}
	return served, problems
}

// publishSharedListeners leaves a dedicated load balancer's listeners to its
// Ingress, whose row also has those for TLS passthrough.
func publishSharedListeners(r *run, id routing.ID) {
	if listeners, _ := r.ingressListeners(id); id.Kind == routing.KindIngressClass && len(listeners) > 0 {
		_ = r.row(routing.Change{Listeners: &routing.Listeners{ID: id, Gateway: id, Listeners: listeners}}) // two listeners always fit
	}
}

// setStatus reports the load balancer's addresses while it serves the Ingress.
func (t *ingressTask) setStatus(got balancer) {
	var want []networkingv1.IngressLoadBalancerIngress
	for _, a := range got.addresses {
		want = append(want, networkingv1.IngressLoadBalancerIngress{IP: a.String()})
	}
	for _, name := range got.hostnames {
		want = append(want, networkingv1.IngressLoadBalancerIngress{Hostname: name})
	}
	key := func(in networkingv1.IngressLoadBalancerIngress) string { return cmp.Or(in.IP, in.Hostname) }
	if !slices.EqualFunc(want, t.ing.Status.LoadBalancer.Ingress, func(a, b networkingv1.IngressLoadBalancerIngress) bool { return key(a) == key(b) }) {
		updated := t.ing.DeepCopy()
		updated.Status.LoadBalancer.Ingress = want
		t.run.status(updated)
	}
}
