package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/unknownfields"
	"causeway/lb/routing"
)

// resolvedGateway is a Gateway of ours, without its ListenerSets.
type resolvedGateway struct {
	// request lacks its ports.
	request   balancerRequest
	listeners []listener
	sets      namespaces
	// noSets is why no ListenerSet may attach, whatever sets selects.
	noSets *problem
	// validation has each port's, and the default under 0.
	validation           map[int32]*clientValidation
	rejected, unresolved *problem
}

type resolvedSet struct {
	age       age
	listeners []listener
}

// listenerGroup is the listeners of a Gateway or of one of its ListenerSets.
type listenerGroup struct {
	gateway   routing.ID
	listeners []listener
	// rejected is set if none is served, whatever its own state.
	rejected *problem
}

var (
	resolvedGateways = newTopic[resolvedGateway]("resolved Gateways")
	// resolvedSets is keyed by the parent Gateway.
	resolvedSets = newTopic[resolvedSet]("resolved ListenerSets")
	// mergedGroups have their conflicts marked, and servedGroups also the ports
	// that the load balancer could not provide.
	mergedGroups = newTopic[listenerGroup]("merged listeners")
	servedGroups = newTopic[listenerGroup]("served listeners")
	// attachedSets has a value for each accepted ListenerSet of a Gateway.
	attachedSets = newTopic[struct{}]("attached ListenerSets")
	// defaultGateways has those with defaultScope All, under the zero ID.
	defaultGateways = newTopic[routing.ID]("default Gateways")
)

func classOf(o *gatewayv1.Gateway) routing.ID {
	return routing.ID{Kind: "GatewayClass", Name: string(o.Spec.GatewayClassName)}
}

func resolveGateway(r *run, id routing.ID) {
	o := get[*gatewayv1.Gateway](r, id.Namespace, id.Name)
	class, ours := classes.one(r, classOf(o), "")
	if !ours {
		return
	}
	r.reportUnknown(o)
	unknown := unknownIn(o)
	g := resolvedGateway{
		request:   balancerRequest{age: ageOf(o), namespace: o.Namespace, owner: ownerReference(gatewayv1.GroupVersion.String(), o)},
		listeners: r.resolveListeners(o, o.Spec.Listeners, unknown.In("spec.listeners")),
		noSets:    unknownProblem(gatewayv1.ListenerSetReasonNotAllowed, unknown.In("spec.allowedListeners")),
	}
	err := g.configure(r.cfg, o, class)
	g.rejected = g.request.parseAddresses(o.Spec.Addresses)
	if err != nil {
		g.rejected = problemf(gatewayv1.GatewayReasonInvalidParameters, "%v", err)
	}
	// Leaving an address out would have the load balancer choose one, which may be public.
	elsewhere := unknown.Outside("spec.listeners", "spec.allowedListeners", "spec.tls.frontend")
	g.rejected = cmp.Or(unknownProblem(gatewayv1.GatewayReasonUnsupportedAddress, unknown.In("spec.addresses")),
		unknownProblem(gatewayv1.GatewayReasonInvalid, elsewhere), g.rejected)

	tls := valueOr(o.Spec.TLS, gatewayv1.GatewayTLSConfig{})
	if tls.Backend != nil && tls.Backend.ClientCertificateRef != nil {
		g.request.clientCertificate, _, g.unresolved = r.refs().certificate(id, *tls.Backend.ClientCertificateRef,
			string(gatewayv1.GatewayReasonInvalidClientCertificateRef))
	}
	if tls.Frontend != nil {
		g.validation = r.resolveFrontend(id, tls.Frontend, unknown.In("spec.tls.frontend"))
	}
	resolvedGateways.publish(r, id, "", g)
	if o.Spec.DefaultScope == gatewayv1.GatewayDefaultScopeAll {
		defaultGateways.publish(r, routing.ID{}, "", id)
	}
}

// resolveFrontend returns resolvedGateway.validation.
func (r *run) resolveFrontend(
	gateway routing.ID, spec *gatewayv1.FrontendTLSConfig, unknown unknownfields.List,
) map[int32]*clientValidation {
	ports := map[int32]*clientValidation{}
	everywhere := unknown.Outside("spec.tls.frontend.default", "spec.tls.frontend.perPort")
	add := func(port int32, spec *gatewayv1.FrontendTLSValidation, unknown unknownfields.List) {
		// Of two entries for a port, one that requires certificates wins.
		ports[port] = cmp.Or(ports[port], r.resolveValidation(gateway, spec))
		if p := unknownProblem(gatewayv1.ListenerReasonUnsupportedValue, append(unknown, everywhere...)); p != nil {
			ports[port] = &clientValidation{unknown: p}
		}
	}

	for i, p := range spec.PerPort {
		add(p.Port, p.TLS.Validation, unknown.In("spec.tls.frontend.perPort[%d]", i))
	}
	delete(ports, 0)
	add(0, spec.Default.Validation, unknown.In("spec.tls.frontend.default"))
	return ports
}

// configure reads the class, the annotations, infrastructure and allowedListeners.
func (g *resolvedGateway) configure(cfg *Config, o *gatewayv1.Gateway, c class) (err error) {
	allowed := valueOr(valueOr(o.Spec.AllowedListeners, gatewayv1.AllowedListeners{}).Namespaces, gatewayv1.ListenerNamespaces{})
	if g.sets, err = parseNamespaces(valueOr(allowed.From, gatewayv1.NamespacesFromNone), allowed.Selector); err != nil {
		return fmt.Errorf("allowedListeners.%w", err)
	}
	if c.problem != nil {
		return fmt.Errorf("%s is not accepted: %s", classOf(o), c.problem.message)
	}
	infrastructure := valueOr(o.Spec.Infrastructure, gatewayv1.GatewayInfrastructure{})
	if ref := infrastructure.ParametersRef; ref != nil {
		return fmt.Errorf("infrastructure.parametersRef to %.64s %.64s is not supported: remove it, and use annotations", ref.Kind, ref.Name)
	}
	b := &g.request
	b.labels = map[string]string{}
	b.annotations = map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(infrastructure.Labels)) {
		value := string(infrastructure.Labels[key])
		b.labels[string(key)] = value
		if len(content.IsLabelKey(string(key)))+len(content.IsLabelValue(value)) > 0 {
			return fmt.Errorf("infrastructure label %.128q has an invalid name or value", key)
		}
	}
	const rangesKey = corev1.AnnotationLoadBalancerSourceRangesKey
	if ranges := cmp.Or(o.Annotations[rangesKey], c.annotations[rangesKey]); ranges != "" {
		b.annotations[rangesKey] = ranges
	}
	for _, key := range slices.Sorted(maps.Keys(infrastructure.Annotations)) {
		b.annotations[string(key)] = string(infrastructure.Annotations[key])
		if len(content.IsLabelKey(string(key))) > 0 {
			return fmt.Errorf("infrastructure annotation %.128q has an invalid name", key)
		}
	}
	b.labels[gatewayv1.GatewayNameLabelKey] = labelValue(o.Name)
	b.labels[gatewayv1.GatewayClassNameLabelKey] = labelValue(string(o.Spec.GatewayClassName))
	b.settings, err = parseSettings(cfg.Addresses, c.annotations, o.Annotations, b.annotations)
	return cmp.Or(err, b.adoptSourceRanges(cfg))
}

func labelValue(name string) string {
	if len(name) > content.LabelValueMaxLength {
		return shortName(name)
	}
	return name
}

func (b *balancerRequest) parseAddresses(specs []gatewayv1.GatewaySpecAddress) *problem {
	const reason = gatewayv1.GatewayReasonUnsupportedAddress
	if len(specs) > maxAddresses {
		return problemf(reason, "a Gateway can have at most %d addresses", maxAddresses)
	}
	for _, spec := range specs {
		if kind := valueOr(spec.Type, gatewayv1.IPAddressType); kind != gatewayv1.IPAddressType {
			return problemf(reason, "address type %.64q is not supported: use IPAddress", kind)
		}
		if spec.Value == "" {
			b.anyAddress = true
			continue
		}
		a, err := parseAddress(spec.Value)
		if err != nil {
			return problemf(reason, "address %v", err)
		}
		if !slices.Contains(b.addresses, a) {
			b.addresses = append(b.addresses, a)
		}
	}
	return nil
}

func parentOfSet(o *gatewayv1.ListenerSet) reference {
	p := o.Spec.ParentRef
	return refer(p.Group, p.Kind, p.Namespace, p.Name, gatewayIn(o.Namespace))
}

func resolveListenerSet(r *run, id routing.ID) {
	o := get[*gatewayv1.ListenerSet](r, id.Namespace, id.Name)
	parent := parentOfSet(o)
	if !parent.is(gatewayv1.GroupName, routing.KindGateway) {
		return
	}
	if name, exists := gatewayClassNames.get(r, parent.Namespace, parent.Name); !exists || classes.count(r, name, "") == 0 {
		return
	}
	var specs []gatewayv1.Listener
	for _, entry := range o.Spec.Listeners {
		specs = append(specs, gatewayv1.Listener(entry))
	}
	r.reportUnknown(o)
	listeners := r.resolveListeners(o, specs, unknownIn(o))

	if err := misplacedRestriction(o); err != nil {
		for i := range listeners {
			listeners[i].rejected = problemf(gatewayv1.ListenerReasonUnsupportedValue, "%v", err)
			listeners[i].guarded = true
		}
	}
	resolvedSets.publish(r, parent.ID, "", resolvedSet{ageOf(o), listeners})
}

var gatewayClassNames = newView(classOf)

// mergeListeners resolves conflicts between the listeners of a Gateway and its
// ListenerSets, and requests a load balancer with their ports.
func mergeListeners(r *run, id routing.ID) {
	g, _ := resolvedGateways.one(r, id, "")
	used := portUse{}
	var admitted [][]listener
	admit := func(of routing.ID, listeners []listener, rejected *problem) {
		listeners = slices.Clone(listeners)
		for i := range listeners {
			v, ofPort := g.validation[int32(listeners[i].Port)]
			if !ofPort {
				v = g.validation[0]
			}
			listeners[i].validateClients(v)
		}
		rejectUnvalidated(listeners, g.validation, used)
		used.admit(listeners)
		admitted = append(admitted, listeners)
		mergedGroups.publish(r, of, "", listenerGroup{id, listeners, rejected})
	}
	admit(id, g.listeners, g.rejected)
	sets := resolvedSets.all(r, id, "")
	slices.SortFunc(sets, func(a, b resolvedSet) int { return a.age.compare(b.age) })
	for _, set := range sets {
		switch of := set.age.id; {
		case g.noSets != nil:
			p := problemf(g.noSets.reason, "%s allows no ListenerSet, because %s", id, g.noSets.message)
			mergedGroups.publish(r, of, "", listenerGroup{gateway: id, rejected: p})
		case !r.refs().selects(g.sets, id.Namespace, of.Namespace):
			p := problemf(gatewayv1.ListenerSetReasonNotAllowed, "allowedListeners of %s does not select namespace %s", id, of.Namespace)
			mergedGroups.publish(r, of, "", listenerGroup{gateway: id, rejected: p})
		case g.rejected != nil:
			admit(of, set.listeners, problemf(gatewayv1.ListenerSetReasonParentNotAccepted, "%s is not accepted", id))
		default:
			admit(of, set.listeners, nil)
		}
	}
	used.markOverlaps()
	for _, listeners := range admitted {
		used.markHolders(listeners)
	}

	request := g.request
	request.ports = slices.SortedFunc(maps.Keys(used), func(a, b routing.Port) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Protocol, b.Protocol))
	})
	if g.rejected != nil || len(request.ports) == 0 {
		request.keepService(r)
	} else {
		request.publish(r)
	}
}

// serveListeners publishes the row of a Gateway's or ListenerSet's listeners.
func serveListeners(r *run, id routing.ID) {
	group, _ := mergedGroups.one(r, id, "")
	publishParent(r, id, group)
	b, _ := balancers.one(r, group.gateway, "")
	group.listeners = slices.Clone(group.listeners)
	group.applyPolicies(r, id)
	row := &routing.Listeners{ID: id, Gateway: group.gateway}
	anyServed := false
	for i := range group.listeners {
		l := &group.listeners[i]
		if why := b.unavailable[portName(l.transport(), l.Port)]; why != "" && l.hasPort {
			l.rejected = problemf(gatewayv1.ListenerReasonPortUnavailable, "%s", why)
			continue
		}
		if l.unusable() == nil {
			row.Listeners = append(row.Listeners, l.Listener)
			anyServed = true
		} else if l.holdsHostname() {
			row.Listeners = append(row.Listeners, l.rejecting())
		}
	}
	if group.rejected == nil && len(row.Listeners) > 0 {
		if err := r.row(routing.Change{Listeners: row}); err != nil {
			group.rejected = problemf(gatewayv1.GatewayReasonInvalid, "%v", err)
		} else if id != group.gateway && anyServed {
			attachedSets.publish(r, group.gateway, "", struct{}{})
		}
	}
	servedGroups.publish(r, id, "", group)
}
