package gateway

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity"
	"causeway/internal/version"
	"causeway/lb/routing"
)

// ConditionEnforced is False, with ReasonBypass, on an object whose access control
// does not cover every address of a Service.
const (
	ConditionEnforced = "causeway.io/Enforced"
	ReasonBypass      = "CanBeBypassed"
)

// Bypass describes how clients can reach a Service without the access control
// that is attached to it. It returns "" if agents enforce one at all of its
// addresses.
func Bypass(cfg Config, s *corev1.Service) string {
	name := "Service " + s.Namespace + "/" + s.Name
	switch {
	case s.Spec.ClusterIP == corev1.ClusterIPNone || s.Spec.Type == corev1.ServiceTypeExternalName:
		return name + " has no cluster IP, so clients in the cluster reach its backends directly"
	case hasOtherProxy(s):
		return name + " has the label " + LabelServiceProxy + ", so another proxy serves it unchecked: remove the label"
	case !cfg.Chained:
		return ""
	}
	bypass := "in chained mode, kube-proxy or Cilium serves " + name +
		" unchecked from a node's boot until its agent is ready"
	if slices.ContainsFunc(s.Spec.Ports, func(p corev1.ServicePort) bool { return p.NodePort != 0 }) {
		bypass += ", and Cilium's kube-proxy replacement serves its node ports at any time"
	}
	return bypass
}

// hasOtherProxy reports whether agents leave a Service alone, as they do even for an empty value.
func hasOtherProxy(s *corev1.Service) bool {
	_, has := s.Labels[LabelServiceProxy]
	return has
}

// hasUncheckedPods reports whether a Service's clients reach its pods without any of the proxies.
var hasUncheckedPods = newView(func(s *corev1.Service) bool {
	return len(s.Spec.Selector) > 0 && (s.Spec.ClusterIP == corev1.ClusterIPNone || hasOtherProxy(s))
})

// missesClients says why the source ranges among a port's controls would admit everybody, or returns
// "". Authentication needs no proxy on the way, because it guards the pods.
func (r *run) missesClients(service routing.ID, port string, controls []routing.Filter) string {
	hasRanges := slices.ContainsFunc(controls, func(f routing.Filter) bool { return f.Sources != nil })
	if service.Kind != routing.KindService || !hasRanges || routing.AnyAuthenticates(controls) {
		return ""
	}
	if unchecked, _ := hasUncheckedPods.get(r, service.Namespace, service.Name); !unchecked {
		return ""
	}

	return fmt.Sprintf("port %s and its pods are closed, because no proxy sees the clients of a Service that is headless or "+
		"has the label %s: replace sourceRanges with a network policy, or target the routes", port, LabelServiceProxy)
}

// bypassOf says how clients can avoid the access controls of a Service or
// ServiceImport, or returns "". rows are those that have the controls.
func (r *run) bypassOf(id routing.ID, rows ...*routing.Route) string {
	imported, shared := serviceImports.get(r, id.Namespace, id.Name)
	guards, authenticates, guarded := guardsIn(rows, id)
	var own string
	switch s, is := r.object(id).(*corev1.Service); {
	case is && isGenerated(s):
		return id.String() + " is the load balancer of a Gateway or of Ingresses: target those instead"
	case is && guarded: // Whichever way a client takes, the pods refuse it.
	case is:
		own = Bypass(*r.cfg, s)
	case id.Kind == kindServiceImport && authenticates:
		own = "clients can connect to the pods of " + id.String() + " directly: target the Service in each cluster that has them"
	case imported.headless:
		own = id.String() + " is headless, so clients in the cluster reach its backends directly"
	case r.cfg.Chained && shared:
		own = Bypass(*r.cfg, &corev1.Service{Namespace: id.Namespace, Name: id.Name})
	}
	ways := []string{own, r.unguarded(guards)}
	for _, b := range slices.Sorted(maps.Keys(nodeBypasses)) {
		if node, open := bypassingNodes.one(r, bypassID(b, ""), ""); open {
			ways = append(ways, fmt.Sprintf(nodeBypasses[b], node))
		}
	}
	return joinWays(ways...)
}

func joinWays(ways ...string) string {
	return strings.Join(slices.DeleteFunc(ways, func(way string) bool { return way == "" }), "; ")
}

// nodeBypasses has a message, with a node's name, for each way that nodes report.
var nodeBypasses = map[identity.Bypass]string{
	identity.BypassSidecars: "pods with a sidecar, as on node %s, may connect to the backends directly: " +
		"enforce the control in their service mesh too, or exclude the Service from it",
	identity.BypassFailure: "node %s could not block kube-proxy or reset older connections: see its status",
	identity.BypassUnsupported: "nodes with an unsupported version, such as %s, may not enforce it: " +
		"install " + version.Previous + " there first",
}

// kindBypass is that of a placeholder object, which exists while a way is open on
// a node.
const kindBypass = "bypass"

func bypassID(b identity.Bypass, node string) routing.ID {
	return routing.ID{Kind: kindBypass, Namespace: string(b), Name: node}
}

// bypassingNodes has the nodes' names, under the way's ID without a name.
var bypassingNodes = newTopic[string]("nodes with a bypass")

func publishBypass(r *run, id routing.ID) {
	bypassingNodes.publish(r, bypassID(identity.Bypass(id.Namespace), ""), "", id.Name)
}

// SetBypasses records the ways past access controls that are open on a node.
func (t *Translator) SetBypasses(node string, open []identity.Bypass) {
	for b := range nodeBypasses {
		if slices.Contains(open, b) {
			t.store(bypassID(b, node), &metav1.PartialObjectMetadata{})
		} else {
			t.store(bypassID(b, node), nil)
		}
	}
}

// senders has the routes that send to a Service's port, the part, without being
// attached to it. Tasks of the same stage read it, but only for their statuses, so
// they run at most once more.
var senders = newTopic[routing.ID]("routes to a port")

func (r *run) publishSender(route *routing.Route) {
	for b := range route.Backends() {
		if !slices.ContainsFunc(route.Parents, func(p routing.Parent) bool { return p.Service == b.ServicePort }) {
			senders.publish(r, serviceID(b.Service), b.Port, route.ID)
		}
	}
}

// bypassOfRules names a route that avoids the access controls in a port's own
// rules, or returns "".
func (r *run) bypassOfRules(port routing.ServicePort) string {
	sender, exists := senders.one(r, serviceID(port.Service), port.Port)
	if !exists {
		return ""
	}
	return fmt.Sprintf("%s sends requests to port %s without these rules: attach a RoutePolicy to the Service instead",
		sender, port.Port)
}

// consumerBypass is the message for a mesh route in another namespace than its Service.
const consumerBypass = "a route of another namespace applies only to that namespace's HTTP clients, and only while " +
	"the proxy runs: put the access control in the Service's namespace"
