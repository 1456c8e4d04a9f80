package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// reasonNotServed is the reason of Events about an Ingress's load balancer.
const reasonNotServed = "NotServed"

// ingressJobs translates Ingress and IngressClass objects.
func ingressJobs() []job {
	return []job{
		{stage: stageInputs, kind: routing.KindIngressClass, do: publishDefaultIngressClass},
		{stage: stageInputs, kind: routing.KindIngressClass, do: checkDefaultCertificate},
		{stage: stageRequests, kind: routing.KindIngress, do: acceptIngress},
		{stage: stageRequests, kind: routing.KindService, only: isSharedService, do: keepShared},
		{stage: stageShared, topic: sharedUsers, do: requestShared},
		{stage: stageListeners, topic: ingressBalancers, do: publishSharedListeners},
		{stage: stageRoutes, topic: acceptedIngresses, do: attachIngress},
	}
}

// acceptedIngress is an Ingress of one of our classes.
type acceptedIngress struct {
	// balancer is the ID of its [routing.Gateway].
	balancer routing.ID
	ingress.Result
}

var acceptedIngresses = newTopic[acceptedIngress]("accepted Ingresses")

// ingressTask translates one Ingress.
type ingressTask struct {
	run      *run
	ing      *networkingv1.Ingress
	accepted acceptedIngress
}

func acceptIngress(r *run, id routing.ID) {
	ing := get[*networkingv1.Ingress](r, id.Namespace, id.Name)
	t := ingressTask{run: r, ing: ing}
	named := t.className()
	class := r.servingClass(named)
	if class == "" {
		return
	}
	if err := checkIngressHosts(ing); err != nil {
		r.warn(ing, ingress.ReasonRule, "the Ingress is not served: %v", err)
		t.setStatus(balancer{})
		return
	}
	defaults, _ := ingressClasses.get(r, "", class)
	t.accepted = acceptedIngress{balancer: id, Result: ingress.Translate(ing, ingress.Options{
		Resolver:   ingressResolver{r, id, allowsExternalNames(defaults.annotations)},
		CheckRegex: checkRegex, CiliumClass: r.isCiliumClass(named), Dedicated: r.cfg.DedicatedIngress,
		Guarded:          r.policiesFor(id, nil).restricts(""),
		ClassAnnotations: defaults.annotations, HasDefaultCertificate: defaults.httpsListener(r).Certificates != nil,
	})}
	for _, w := range t.accepted.Warnings {
		r.warn(ing, w.Reason, "%s", w.Message)
	}
	if t.accepted.LoadBalancer.Dedicated {
		t.requestDedicated(class)
	} else {
		t.accepted.balancer = routing.ID{Kind: routing.KindIngressClass, Name: class}
		sharedUsers.publish(r, t.accepted.balancer, "", ageOf(ing).created)
	}
	t.publishHosts()
	acceptedIngresses.publish(r, id, "", t.accepted)
}

// checkIngressHosts repeats the API server's checks, for other sources.
func checkIngressHosts(ing *networkingv1.Ingress) error {
	if len(ing.Spec.Rules) == 0 && ing.Spec.DefaultBackend == nil {
		return errors.New("it has neither rules nor a defaultBackend")
	}
	var hosts []string
	for _, rule := range ing.Spec.Rules {
		if rule.Host != "" {
			hosts = append(hosts, rule.Host)
		}
	}
	for _, entry := range ing.Spec.TLS {
		for _, host := range entry.Hosts {
			// The API server accepts an IPv4 address here, unlike in a rule.
			if a, err := netip.ParseAddr(host); err != nil || !a.Is4() {
				hosts = append(hosts, host)
			}
		}
	}
	for _, host := range hosts {
		if err := checkHostname(host, true); err != nil {
			return err
		}
	}
	return nil
}

// attachIngress publishes an Ingress's rows and status.
func attachIngress(r *run, id routing.ID) {
	ing := get[*networkingv1.Ingress](r, id.Namespace, id.Name)
	t := ingressTask{run: r, ing: ing}
	t.accepted, _ = acceptedIngresses.one(r, id, "")
	t.reportConflicts()
	t.applyHosts()
	policies := t.applyPolicies()
	listeners, problems := r.ingressListeners(t.accepted.balancer)
	got, _ := balancers.one(r, t.accepted.balancer, "")
	// Every new load balancer waits for an address, and has Events of its own.
	if p := got.problem; p != nil && p.reason != string(gatewayv1.GatewayReasonAddressNotAssigned) {
		problems = append(problems, p.message)
	}
	served := len(listeners) > 0
	for _, row := range append(t.rows(listeners), t.challengeRows()...) {
		if err := r.row(row); err != nil {
			if row.Route != nil && r.row(routing.Change{Route: closedRoute(*row.Route)}) == nil {
				err = fmt.Errorf("%w. Its requests get 503 until then", err)
			}
			problems = append(problems, err.Error())
			served = false
			policies.tooLarge()
		}
	}
	for _, problem := range problems {
		r.warn(ing, reasonNotServed, "%s", problem)
	}
	policies.state.unserved = !served
	policies.publish(r)
	t.requestNames(served)
	if !served {
		got = balancer{}
	}
	t.setStatus(got)
}

// closedRoute stands in for a route that is too large, whose requests would
// otherwise reach a broader rule without its access controls.
func closedRoute(route routing.Route) *routing.Route {
	closed := &routing.Closed{Status: http.StatusServiceUnavailable, Reason: "the Ingress is too large"}
	var rules []routing.Rule
	for _, rule := range route.Rules {
		if rule.Canary == nil {
			rules = append(rules, ingress.Closed(rule, closed))
		}
	}
	route.Rules = rules
	return &route
}

func (t *ingressTask) rows(listeners []routing.Listener) (changes []routing.Change) {
	id := idOf(t.ing)
	created := ageOf(t.ing).created
	own := &routing.Listeners{ID: id, Gateway: t.accepted.balancer}
	if t.accepted.balancer == id {
		own.Listeners = slices.Clone(listeners)
	}
	web := &routing.Route{ID: id, Created: created, Rules: t.accepted.Rules, Certificates: t.accepted.Certificates}
	web.TLSHosts = t.accepted.TLSHosts
	web.RedirectUnmatched = t.accepted.RedirectUnmatched
	streams := &routing.Route{ID: id, Created: created}
	if len(t.accepted.Passthrough) > 0 {
		// A route's rules apply to all of its listeners, so the redirects from
		// plain HTTP need a row of their own. No object's name has a slash.
		web.ID.Name += "/redirect"
	}
	for _, l := range listeners {
		if l.Protocol == routing.HTTP || len(t.accepted.Passthrough) == 0 {
			key := routing.ListenerKey{Of: t.accepted.balancer, Name: l.Name}
			web.Parents = append(web.Parents, routing.Parent{Listener: key})
			continue
		}
		for _, rule := range t.accepted.Passthrough {
			if err := t.mayPassThrough(rule.Host); err != nil {
				t.run.warn(t.ing, reasonNotServed, "TLS for %s is not passed through: %v", rule.Host, err)
				continue
			}
			name := "tls-" + rule.Host
			own.Listeners = append(own.Listeners, routing.Listener{Name: name, Protocol: routing.TLS, Port: l.Port, Hostname: rule.Host, Passthrough: true})
			streams.Parents = append(streams.Parents, routing.Parent{Listener: routing.ListenerKey{Of: id, Name: name}})
			streams.Rules = append(streams.Rules, rule)
		}
	}
	if len(own.Listeners) > 0 {
		changes = append(changes, routing.Change{Listeners: own})
	}
	for _, route := range []*routing.Route{web, streams} {
		if len(route.Parents) > 0 && len(route.Rules)+len(route.Certificates)+len(route.TLSHosts) > 0 {
			changes = append(changes, routing.Change{Route: route})
		}
	}
	return changes
}

// mayPassThrough protects the other users of a shared load balancer: a
// passthrough listener takes all TLS connections for its host.
func (t *ingressTask) mayPassThrough(host string) error {
	if t.accepted.balancer.Kind == routing.KindIngressClass && strings.HasPrefix(host, "*") {
		return errors.New("a wildcard needs a dedicated load balancer")
	}
	first := slices.MinFunc(append(hostUsers.all(t.run, t.accepted.balancer, host), ageOf(t.ing)), age.compare)
	if first.id.Namespace != t.ing.Namespace {
		return fmt.Errorf("%s uses that host, and is older", first.id)
	}
	return nil
}

// ingressResolver makes an Ingress's task depend on what it refers to.
type ingressResolver struct {
	run           *run
	ingress       routing.ID
	externalNames bool
}

func (r ingressResolver) Backend(service lb.Name, port networkingv1.ServiceBackendPort) routing.Backend {
	wanted := intstr.FromInt32(port.Number)
	if port.Name != "" {
		wanted = intstr.FromString(port.Name)
	}
	return r.resolve(routing.ID{Kind: routing.KindService, Namespace: service.Namespace, Name: service.Name}, wanted)
}

func (r ingressResolver) Import(name lb.Name) routing.Backend {
	id := routing.ID{Kind: kindServiceImport, Namespace: name.Namespace, Name: name.Name}
	s, exists := r.run.refs().service(id)
	switch {
	case !exists:
		return routing.Backend{Invalid: id.String() + " does not exist"}
	case len(s.ports) != 1:
		return routing.Backend{Invalid: id.String() + " must have exactly one port, because a resource backend cannot name one"}
	}
	return r.resolve(id, intstr.FromInt32(s.ports[0].number))
}

func (r ingressResolver) resolve(id routing.ID, wanted intstr.IntOrString) routing.Backend {
	port, p := r.run.refs().destination(r.ingress, id, wanted, l4.TCP, func() bool { return r.externalNames })
	if p != nil {
		return routing.Backend{Service: lb.Name{Namespace: id.Namespace, Name: id.Name}, Port: wanted.String(), Invalid: p.message}
	}
	backend := routing.Backend{
		ServicePort: port.ref, External: port.external, HTTP2: lb.ParseAppProtocol(port.appProtocol) == lb.AppHTTP2,
	}

	policies := r.policiesOf(id)
	if len(policies) == 0 && port.service != id {
		policies = r.policiesOf(port.service)
	}

	switch policy := policyForPort(policies, port.name); {
	case policy == nil:
	case policy.rejected != nil:
		backend.Invalid = fmt.Sprintf("%s is not accepted, so %s is not used", policy.age.id, id)
	default:
		backend.TLS = policy.tls
	}
	return backend
}

// policiesOf returns a backend's BackendTLSPolicies, and records the Ingress as their ancestor.
func (r ingressResolver) policiesOf(service routing.ID) []tlsPolicy {
	policies := tlsPolicies.all(r.run, service, "")
	if len(policies) > 0 {
		policyUses.publish(r.run, policyUse(service, r.ingress), "", struct{}{})
	}
	return policies
}

func (r ingressResolver) HasService(name lb.Name) bool {
	_, exists := serviceExists.get(r.run, name.Namespace, name.Name)
	return exists
}

func (r ingressResolver) Certificate(secret routing.ID) error {
	_, _, err := r.run.refs().keyPair(secret.Namespace, secret.Name)
	return err
}

func (r ingressResolver) CAs(secret routing.ID) (string, error) {
	return r.run.refs().caCertificates(secret)
}
