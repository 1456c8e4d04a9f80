package gateway

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

func reportGateway(r *run, id routing.ID) {
	o := get[*gatewayv1.Gateway](r, id.Namespace, id.Name)
	var status gatewayv1.GatewayStatus
	if g, ours := resolvedGateways.one(r, id, ""); ours {
		status = g.status(r, o)
	} else if r.object(classOf(o)) != nil {
		return
	} else {
		status.Conditions, ours = r.abandoned(o, o.Status.Conditions, classOf(o).String()+" does not exist")
		if !ours {
			return
		}
	}
	if !equality.Semantic.DeepEqual(status, o.Status) {
		o = o.DeepCopy()
		o.Status = status
		r.status(o)
	}
}

func (g *resolvedGateway) status(r *run, o *gatewayv1.Gateway) (status gatewayv1.GatewayStatus) {
	id := idOf(o)
	group, _ := servedGroups.one(r, id, "")
	b, _ := balancers.one(r, id, "")
	sets := attachedSets.count(r, id, "")
	acceptance := group.acceptance(sets > 0)
	unserved := b.pending(r)
	if acceptance.Status == metav1.ConditionFalse {
		unserved = problemf(gatewayv1.GatewayReasonInvalid, "%s", acceptance.Message)
	}
	unresolved := g.unresolved
	for _, l := range group.listeners {
		if unresolved == nil && l.unresolved != nil {
			unresolved = problemf(gatewayv1.GatewayReasonListenersNotResolved, "listener %s: %s", l.Name, l.unresolved.message)
		}
	}
	want := []metav1.Condition{acceptance, outcome(programmed, unserved), outcome(resolvedRefs, unresolved)}
	want = append(want, group.closedCondition()...)
	for _, v := range g.validation {
		if v != nil && v.fallback {
			want = append(want, raised(insecureFrontend, problemf(gatewayv1.GatewayReasonConfigurationChanged, "clients without a valid certificate are admitted")))
			break
		}
	}
	status.Conditions = r.conditions(o, o.Status.Conditions, want...)
	status.Listeners = group.listenerStatuses(r, o, o.Status.Listeners, unserved)
	if sets > 0 || o.Spec.AllowedListeners != nil {
		status.AttachedListenerSets = new(int32(sets))
	}
	for _, a := range b.addresses {
		status.Addresses = append(status.Addresses, gatewayv1.GatewayStatusAddress{Type: new(gatewayv1.IPAddressType), Value: a.String()})
	}
	for _, name := range b.hostnames {
		status.Addresses = append(status.Addresses, gatewayv1.GatewayStatusAddress{Type: new(gatewayv1.HostnameAddressType), Value: name})
	}
	return status
}

// acceptance is true if one of the listeners is served, or if others are.
func (g *listenerGroup) acceptance(others bool) metav1.Condition {
	var invalid []string
	for _, l := range g.listeners {
		if p := l.unusable(); p != nil {
			invalid = append(invalid, "listener "+l.Name+": "+p.message)
		}
	}
	p := problemf(gatewayv1.GatewayReasonListenersNotValid, "%s", cmp.Or(strings.Join(invalid, "; "), "there is no listener"))
	switch {
	case g.rejected != nil:
		return outcome(accepted, g.rejected)
	case len(invalid) == len(g.listeners) && !others:
		return outcome(accepted, p)
	case len(invalid) > 0:
		return raised(accepted, p)
	}
	return outcome(accepted, nil)
}

// closedCondition returns a condition if a RoutePolicy has closed a listener.
func (g *listenerGroup) closedCondition() []metav1.Condition {
	for _, l := range g.listeners {
		if l.closed != nil {
			why := problemf(reasonClosed, "listener %s: %s", l.Name, l.closed.message)
			return []metav1.Condition{raised(routepolicy.ConditionClosed, why)}
		}
	}
	return nil
}

// listenerStatuses reports on the listeners of o, which are waiting for their
// Gateway if unserved is set.
func (g *listenerGroup) listenerStatuses(
	r *run, o Object, has []gatewayv1.ListenerStatus, unserved *problem,
) (out []gatewayv1.ListenerStatus) {
	if unserved != nil {
		unserved = problemf(gatewayv1.ListenerReasonPending, "%s", unserved.message)
	}
	for _, l := range g.listeners {
		named := func(s gatewayv1.ListenerStatus) bool { return string(s.Name) == l.Name }
		if slices.ContainsFunc(out, named) {
			continue
		}
		s := gatewayv1.ListenerStatus{
			Name: gatewayv1.SectionName(l.Name), SupportedKinds: []gatewayv1.RouteGroupKind{},
			AttachedRoutes: int32(attachedRoutes.count(r, idOf(o), l.Name)),
		}
		for _, kind := range l.kinds {
			s.SupportedKinds = append(s.SupportedKinds, gatewayv1.RouteGroupKind{Group: new(gatewayv1.Group(gatewayv1.GroupName)), Kind: gatewayv1.Kind(kind)})
		}
		conflict := outcome(conflicted, problemf(gatewayv1.ListenerReasonNoConflicts, "no conflicts"))
		if l.conflict != nil {
			conflict = raised(conflicted, l.conflict)
		}
		want := []metav1.Condition{
			outcome(accepted, cmp.Or(l.conflict, l.rejected)), outcome(programmed, cmp.Or(l.unusable(), unserved)),
			outcome(resolvedRefs, l.unresolved), conflict,
		}
		if l.closed != nil {
			want = append(want, raised(routepolicy.ConditionClosed, &problem{reasonClosed, l.closed.message}))
		}
		if l.overlap != nil {
			want = append(want, raised(overlappingTLS, l.overlap))
		}
		if i := slices.IndexFunc(has, named); i >= 0 {
			s.Conditions = has[i].Conditions
		}
		s.Conditions = r.conditions(o, s.Conditions, want...)
		out = append(out, s)
	}
	return out
}

func reportListenerSet(r *run, id routing.ID) {
	o := get[*gatewayv1.ListenerSet](r, id.Namespace, id.Name)
	var status gatewayv1.ListenerSetStatus
	if group, ours := servedGroups.one(r, id, ""); ours {
		status = group.listenerSetStatus(r, o)
	} else {
		status.Conditions, ours = r.abandoned(o, o.Status.Conditions, "the parent is not a Gateway that Causeway serves")
		if !ours {
			return
		}
	}
	if !equality.Semantic.DeepEqual(status, o.Status) {
		o = o.DeepCopy()
		o.Status = status
		r.status(o)
	}
}

func (g *listenerGroup) listenerSetStatus(r *run, o *gatewayv1.ListenerSet) (status gatewayv1.ListenerSetStatus) {
	var unserved *problem
	acceptance := g.acceptance(false)
	if acceptance.Status == metav1.ConditionFalse {
		unserved = &problem{acceptance.Reason, acceptance.Message}
	} else if b, _ := balancers.one(r, g.gateway, ""); b.pending(r) != nil {
		unserved = problemf(gatewayv1.ListenerSetReasonPending, "%s is not programmed", g.gateway)
	}
	want := append([]metav1.Condition{acceptance, outcome(programmed, unserved)}, g.closedCondition()...)
	status.Conditions = r.conditions(o, o.Status.Conditions, want...)
	var has []gatewayv1.ListenerStatus
	for _, s := range o.Status.Listeners {
		has = append(has, gatewayv1.ListenerStatus(s))
	}
	for _, s := range g.listenerStatuses(r, o, has, unserved) {
		status.Listeners = append(status.Listeners, gatewayv1.ListenerEntryStatus(s))
	}
	return status
}
