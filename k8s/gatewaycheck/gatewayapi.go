package gatewaycheck

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// This file checks Gateways and routes.

const (
	kindClass       = "GatewayClass"
	kindListenerSet = "ListenerSet"
	kindNamespace   = "Namespace"
)

// listenerProtocols has the kinds of routes, each with a protocol that accepts it.
var listenerProtocols = map[string]gatewayv1.ProtocolType{
	routing.KindHTTPRoute: gatewayv1.HTTPProtocolType, routing.KindGRPCRoute: gatewayv1.HTTPProtocolType,
	"TLSRoute": gatewayv1.TLSProtocolType, "TCPRoute": gatewayv1.TCPProtocolType, "UDPRoute": gatewayv1.UDPProtocolType,
}

// gatewayKinds are those of Gateway API that get a verdict.
var gatewayKinds = append(slices.Sorted(maps.Keys(listenerProtocols)), routing.KindGateway, kindListenerSet, "BackendTLSPolicy")

// gatewayClasses returns the Gateways' classes as they are once Causeway has taken them over.
func (c *check) gatewayClasses() (classes []objects.Object) {
	for _, g := range all[*gatewayv1.Gateway](c) {
		classes = append(classes, &gatewayv1.GatewayClass{
			Name: string(g.Spec.GatewayClassName), Spec: gatewayv1.GatewayClassSpec{ControllerName: gateway.ControllerName},
		})
	}
	return classes
}

// parentRefsOf returns the references of a route or a ListenerSet.
func parentRefsOf(o objects.Object) []gatewayv1.ParentReference {
	var fields struct {
		Spec struct {
			ParentRefs []gatewayv1.ParentReference
			ParentRef  *gatewayv1.ParentReference
		}
	}
	text, _ := json.Marshal(o)        // It was decoded from JSON.
	_ = json.Unmarshal(text, &fields) // Other kinds have neither field.

	if fields.Spec.ParentRef != nil {
		return []gatewayv1.ParentReference{*fields.Spec.ParentRef}
	}
	return fields.Spec.ParentRefs
}

// assumeParents stands in for the Gateways and ListenerSets that cannot be read, with the
// listeners that their routes ask for.
func (c *check) assumeParents() {
	listeners := map[routing.ID][]gatewayv1.Listener{}

	for _, id := range slices.SortedFunc(maps.Keys(c.objects), compareIDs) {
		if !slices.Contains(gatewayKinds, id.Kind) {
			continue
		}

		for _, ref := range parentRefsOf(c.objects[id]) {
			parent := routing.ID{
				Kind:      string(*cmp.Or(ref.Kind, new(gatewayv1.Kind(routing.KindGateway)))),
				Namespace: string(*cmp.Or(ref.Namespace, new(gatewayv1.Namespace(id.Namespace)))),
				Name:      string(ref.Name),
			}
			isListener := parent.Kind == routing.KindGateway || parent.Kind == kindListenerSet
			if !isListener || c.objects[parent] != nil || (c.sources == nil && !c.unlisted[parent.Kind]) {
				continue
			}

			listeners[parent] = withListenerFor(listeners[parent], id.Kind, ref)
			if !slices.Contains(c.assumed[id], parent) {
				c.assumed[id] = append(c.assumed[id], parent)
			}
			c.note("Parent Gateways that cannot be read are assumed to exist and to accept their routes")
		}
	}

	for id, wanted := range listeners {
		c.addParent(id, wanted)
	}
}

func withListenerFor(listeners []gatewayv1.Listener, kind string, ref gatewayv1.ParentReference) []gatewayv1.Listener {
	protocol := cmp.Or(listenerProtocols[kind], gatewayv1.HTTPProtocolType)
	suits := func(l gatewayv1.Listener) bool {
		if ref.SectionName != nil {
			return l.Name == *ref.SectionName
		}
		return l.Protocol == protocol && (ref.Port == nil || l.Port == *ref.Port) && strings.HasPrefix(string(l.Name), "assumed-")
	}
	if slices.ContainsFunc(listeners, suits) {
		return listeners
	}

	// A ListenerSet's own listeners must not conflict with these.
	unusual := gatewayv1.PortNumber(61000 + len(listeners))
	l := gatewayv1.Listener{
		Name:     *cmp.Or(ref.SectionName, new(gatewayv1.SectionName(fmt.Sprint("assumed-", len(listeners))))),
		Protocol: protocol, Port: *cmp.Or(ref.Port, &unusual),
		AllowedRoutes: &gatewayv1.AllowedRoutes{Namespaces: &gatewayv1.RouteNamespaces{From: new(gatewayv1.NamespacesFromAll)}},
	}
	if protocol == gatewayv1.TLSProtocolType {
		l.TLS = &gatewayv1.ListenerTLSConfig{Mode: new(gatewayv1.TLSModePassthrough)}
	}
	return append(listeners, l)
}

func (c *check) addParent(id routing.ID, listeners []gatewayv1.Listener) {
	g := &gatewayv1.Gateway{Namespace: id.Namespace, Name: id.Name, Spec: gatewayv1.GatewaySpec{
		GatewayClassName: gateway.ClassName, Listeners: listeners,
		AllowedListeners: &gatewayv1.AllowedListeners{Namespaces: &gatewayv1.ListenerNamespaces{From: new(gatewayv1.NamespacesFromAll)}},
	}}

	if id.Kind == kindListenerSet {
		g.Name += ".assumed"
		g.Spec.Listeners = []gatewayv1.Listener{{Name: "assumed", Protocol: gatewayv1.HTTPProtocolType, Port: 60999}}

		set := &gatewayv1.ListenerSet{Namespace: id.Namespace, Name: id.Name}
		set.Spec.ParentRef.Name = gatewayv1.ObjectName(g.Name)
		for _, l := range listeners {
			set.Spec.Listeners = append(set.Spec.Listeners, gatewayv1.ListenerEntry{
				Name: l.Name, Protocol: l.Protocol, Port: l.Port, TLS: l.TLS, AllowedRoutes: l.AllowedRoutes,
			})
		}
		c.placeholders[id] = set
	}

	c.placeholders[objects.IDOf(g)] = g
	c.placeholders[routing.ID{Kind: kindClass, Name: gateway.ClassName}] = &gatewayv1.GatewayClass{
		Name: gateway.ClassName, Spec: gatewayv1.GatewayClassSpec{ControllerName: gateway.ControllerName},
	}
}

// selectedLabels returns the labels by which listeners and Gateways select namespaces.
func (c *check) selectedLabels() (labels map[string]string, selects bool) {
	labels = map[string]string{}

	var allowed []*gatewayv1.AllowedRoutes
	for _, g := range all[*gatewayv1.Gateway](c) {
		for _, l := range g.Spec.Listeners {
			allowed = append(allowed, l.AllowedRoutes)
		}
		if sets := g.Spec.AllowedListeners; sets != nil && sets.Namespaces != nil {
			allowed = append(allowed, &gatewayv1.AllowedRoutes{Namespaces: &gatewayv1.RouteNamespaces{Selector: sets.Namespaces.Selector}})
		}
	}
	for _, set := range all[*gatewayv1.ListenerSet](c) {
		for _, l := range set.Spec.Listeners {
			allowed = append(allowed, l.AllowedRoutes)
		}
	}

	for _, a := range allowed {
		if a == nil || a.Namespaces == nil || a.Namespaces.Selector == nil {
			continue
		}

		selects = true
		maps.Copy(labels, a.Namespaces.Selector.MatchLabels)
		for _, r := range a.Namespaces.Selector.MatchExpressions {
			if r.Operator == "In" || r.Operator == "Exists" {
				labels[r.Key] = cmp.Or(r.Values...)
			}
		}
	}
	return labels, selects
}

// assumeNamespaces gives the Namespaces that cannot be read the labels that listeners select.
func (c *check) assumeNamespaces() {
	labels, selects := c.selectedLabels()
	if !selects {
		return
	}

	for user := range c.objects {
		id := routing.ID{Kind: kindNamespace, Name: user.Namespace}
		if !slices.Contains(gatewayKinds, user.Kind) || c.objects[id] != nil {
			continue
		}

		namespace := &corev1.Namespace{Name: id.Name, Labels: maps.Clone(labels)}
		namespace.Labels[corev1.LabelMetadataName] = id.Name
		c.placeholders[id] = namespace
		c.note("Namespaces that cannot be read are assumed to have the labels that listeners select")
	}
}

// judgeGatewayObject fills in the findings of one of the gatewayKinds.
func (c *check) judgeGatewayObject(o *Object, out outcome) error {
	object := c.objects[o.ID]
	o.Verdict = Works

	// No load balancer assigns an address here, so nothing is programmed.
	for _, failure := range gateway.Failures(cmp.Or(out.statuses[o.ID], object), "Programmed", gateway.ConditionEnforced) {
		o.Findings = append(o.Findings, Finding{Verdict: Closed, Message: failure})
	}
	closedForCause := len(o.Findings) > 0

	for _, f := range out.ingressFindings(o.ID, false) {
		if f.Verdict != Closed || !closedForCause {
			o.Findings = append(o.Findings, f)
		}
	}

	if g, isGateway := object.(*gatewayv1.Gateway); isGateway {
		o.Class = string(g.Spec.GatewayClassName)
		o.Findings = append(o.Findings, c.classFindings(g)...)
	}

	for _, backend := range backendsOf(out.routes[o.ID]) {
		if service := c.objects[serviceID(backend)]; service != nil {
			o.Findings = append(o.Findings, foreignAnnotations(service)...)
		}
	}

	denied, err := c.deniedBackends(out.routes[o.ID])
	o.Findings = slices.Concat(o.Findings, denied, foreignAnnotations(object))
	return err
}

// classFindings reports what a Gateway gets from its present class.
func (c *check) classFindings(g *gatewayv1.Gateway) (findings []Finding) {
	name := string(g.Spec.GatewayClassName)
	class, _ := c.objects[routing.ID{Kind: kindClass, Name: name}].(*gatewayv1.GatewayClass)
	if name == gateway.ClassName || (class != nil && class.Spec.ControllerName == gateway.ControllerName) {
		return nil
	}

	c.note("Gateways are checked as if their gatewayClassName were %s", gateway.ClassName)
	if class != nil && class.Spec.ParametersRef != nil {
		findings = append(findings, Finding{Verdict: Differs, Field: "spec.gatewayClassName", Message: fmt.Sprintf(
			"Causeway does not read the %s %s of its class: set the load balancer's options as annotations of the Gateway",
			class.Spec.ParametersRef.Kind, class.Spec.ParametersRef.Name)})
	}

	staysPrivate := g.Annotations[gateway.AnnotationSourceRanges] != ""
	for key, value := range cmp.Or(g.Spec.Infrastructure, &gatewayv1.GatewayInfrastructure{}).Annotations {
		setting := strings.ToLower(string(key) + "=" + string(value))
		staysPrivate = staysPrivate || strings.Contains(setting, "source-ranges=") ||
			(strings.Contains(setting, "internal") && value != "false")
	}

	if privateClass.MatchString(name) && !staysPrivate {
		findings = append(findings, Finding{Verdict: Exposed, Field: "spec.gatewayClassName", Message: fmt.Sprintf(
			"the class %s seems to be private, but its load balancer would be public. Give the Gateway's infrastructure the "+
				"annotations of an internal load balancer, or the Gateway %s", name, gateway.AnnotationSourceRanges)})
	}
	return findings
}
