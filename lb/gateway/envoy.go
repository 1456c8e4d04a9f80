package gateway

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/internal/envoy"
	"causeway/lb/routing"
)

// envoyJobs translates CiliumEnvoyConfig and CiliumClusterwideEnvoyConfig objects.
func envoyJobs() []job {
	return []job{
		{stage: stageRequests, kind: routing.KindEnvoyConfig, do: translateEnvoy},
		{stage: stageRequests, kind: routing.KindClusterwideEnvoyConfig, do: translateEnvoy},
		{stage: stageRequests, kind: routing.KindHTTPRoute, only: hasServiceParent, do: claimForRoute},
		{stage: stageRequests, kind: routing.KindGRPCRoute, only: hasServiceParent, do: claimForRoute},
		{stage: stageShared, topic: envoyClaims, do: assignPort},
		{stage: stageSummaries, topic: envoyResults, do: serveEnvoy},
	}
}

var envoyResults = newTopic[envoy.Result]("Envoy results")

func translateEnvoy(r *run, id routing.ID) {
	o := r.object(id)
	config := envoyconfig.Fields(o)
	if config == nil || r.leaveToCilium(o) {
		return
	}
	result := envoy.Translate(id, config.Spec, envoy.Options{
		Resolver: envoyResolver{r, id}, CheckRegex: checkRegex, CheckPath: checkPath, CheckHeaderEdit: checkHeaderEdit,
	})
	if rejected := len(result.Rejected) > 0; !rejected || result.Guards {
		for _, target := range result.Targets {
			guards := rejected || result.Routes[target.Route].Restricts() || result.Routes[target.Route].Encrypts()
			envoyClaims.publish(r, portID(target.ServicePort), "", portClaim{ageOf(o), guards, rejected})
		}
	}
	if result.Guards {
		for _, name := range result.Services {
			r.guard(serviceID(name))
		}
	}
	envoyResults.publish(r, id, "", result)
}

// leaveToCilium reports whether an object is not Causeway's to serve, and
// publishes that.
func (r *run) leaveToCilium(o Object) bool {
	config := envoyconfig.Fields(o)
	// Causeway's CRDs give each object a default status, and Cilium's store none. In
	// CNI mode, Cilium's CRDs are left over from a Cilium that no longer runs.
	ciliumRuns := r.cfg.Chained && len(config.Status.Conditions) == 0
	why := "Cilium serves it: Causeway runs in chained mode, and the CRD is Cilium's"
	if !ciliumRuns {
		if !generatedByCilium(config) {
			return false
		}
		why = "Cilium generated it from an Ingress, a route or a Service, which Causeway reads itself: delete it"
		r.envoyStatus(o, outcome(accepted, &problem{reasonGeneratedByCilium, why}))
	}
	envoyReports.publish(r, idOf(o), "", envoyconfig.Report{
		Verdict: envoyconfig.Ignored, Findings: []envoyconfig.Finding{{Path: "metadata", Message: why}},
	})
	return true
}

// generatedByCilium recognizes the objects of Cilium's operator. An owner alone is
// not enough, since another controller's object may have an access control.
func generatedByCilium(c *envoyconfig.CiliumEnvoyConfig) bool {
	if c.Namespace == "" {
		return false
	}
	if len(c.OwnerReferences) == 0 {
		return c.Name == "cilium-ingress" // The load balancer that Ingresses share has no owner.
	}
	return slices.ContainsFunc(c.OwnerReferences, func(owner metav1.OwnerReference) bool {
		switch owner.Kind {
		case routing.KindIngress:
			return strings.HasPrefix(c.Name, "cilium-ingress-")
		case routing.KindGateway:
			return strings.HasPrefix(c.Name, "cilium-gateway-")
		case routing.KindService:
			return strings.HasPrefix(c.Name, "cilium-envoy-lb-") || c.Labels[ciliumGatewayLabel] != ""
		case routing.KindHTTPRoute, routing.KindGRPCRoute:
			return c.Labels[ciliumGatewayLabel] != ""
		}
		return false
	})
}

// ciliumGatewayLabel is on what Cilium generates for Gateways and mesh routes.
const ciliumGatewayLabel = "gateway.networking.k8s.io/gateway-name"

// serveEnvoy publishes an object's rows, once it is known which ports it has.
func serveEnvoy(r *run, id routing.ID) {
	result, _ := envoyResults.one(r, id, "")
	o := r.object(id)
	out := envoyOutcome{Result: result}
	routes := slices.Clone(result.Routes)
	var closed []routing.Parent
	for _, target := range result.Targets {
		parent := routing.Parent{Service: target.ServicePort}
		switch use, why := r.useOfPort(id, target.ServicePort); {
		case len(result.Rejected) > 0 && !result.Guards:
		case use == portServed:
			routes[target.Route].Parents = append(slices.Clip(routes[target.Route].Parents), parent)
		case use == portClosed:
			closed = append(closed, parent)
			fallthrough
		default:
			if why != "" {
				out.conflicts = append(out.conflicts, envoyconfig.Finding{
					Path: target.Path, Message: fmt.Sprintf("port %d %s", target.Number, why),
				})
			}
		}
	}
	for i, route := range routes {
		if len(route.Parents) == 0 {
			continue
		}
		route.ID, route.Created = id, ageOf(o).created
		if i > 0 {
			route.ID.Name += "/" + strconv.Itoa(i) // No object's name has a slash.
		}
		r.guardPods(&route, nil)
		if err := r.row(routing.Change{Route: &route}); err == nil {
			out.rows = append(out.rows, &route)
			out.served += len(route.Parents)
		} else {
			tooLarge := envoyconfig.Finding{Path: "spec", Message: err.Error(), Rejected: true}
			out.Rejected = append(slices.Clip(out.Rejected), tooLarge)
			if route.Restricts() || route.Encrypts() {
				closed = append(closed, route.Parents...)
			}
		}
	}
	for _, users := range result.Users {
		// While the row is missing, its routes respond with 503.
		if err := r.row(routing.Change{Users: &users}); err != nil {
			tooLarge := envoyconfig.Finding{Path: "spec", Message: err.Error()}
			out.Unresolved = append(slices.Clip(out.Unresolved), tooLarge)
		}
	}
	out.closed = len(closed)
	if len(closed) > 0 {
		// It has only ports, whose number the object's size limits.
		row := closedPorts(o, closed, slices.Concat(out.Rejected, out.conflicts)[0])
		r.guardPods(row, nil)
		r.writeGuardedRow(row)
	}
	out.report(r, o)
}

// closedPorts stands in for access controls that cannot be enforced.
func closedPorts(o Object, parents []routing.Parent, why envoyconfig.Finding) *routing.Route {
	id := idOf(o)
	reason := "an access control cannot be enforced: " + why.String()
	closed := &routing.Closed{Status: http.StatusServiceUnavailable, Reason: reason, Guards: true}
	id.Name += "/closed"
	return &routing.Route{
		ID: id, Created: ageOf(o).created, Parents: parents, Ordered: true, AllFrontends: true,
		Rules: []routing.Rule{{Name: "closed", Closed: closed}},
	}
}

// envoyResolver makes an object's task depend on what the object refers to.
type envoyResolver struct {
	run  *run
	from routing.ID
}

// permit returns the ID of an object that may be referred to. A cluster-scoped
// object needs no ReferenceGrant, and none could name it.
func (r envoyResolver) permit(kind string, name lb.Name) (routing.ID, error) {
	id := routing.ID{Kind: kind, Namespace: name.Namespace, Name: name.Name}
	if r.from.Namespace != "" {
		if p := r.run.refs().permit(r.from, reference{ID: id}); p != nil {
			return id, errors.New(p.message)
		}
	}
	return id, nil
}

func (r envoyResolver) Frontends(name lb.Name) ([]envoy.Port, error) {
	if s, _ := r.run.refs().service(serviceID(name)); s.headless || s.externalName {
		return nil, fmt.Errorf("%s has no cluster IP", serviceID(name))
	}
	return r.Ports(name)
}

func (r envoyResolver) Ports(name lb.Name) (ports []envoy.Port, err error) {
	id, err := r.permit(routing.KindService, name)
	if err != nil {
		return nil, err
	}
	s, exists := r.run.refs().service(id)
	for _, p := range s.ports {
		if p.protocol == l4.TCP {
			ports = append(ports, envoy.Port{ServicePort: p.ref, Number: p.number})
		}
	}
	switch {
	case !exists:
		return nil, fmt.Errorf("%s does not exist", id)
	case s.externalName:
		return nil, fmt.Errorf("%s has type ExternalName, which has no endpoints", id)
	case len(ports) == 0:
		return nil, fmt.Errorf("%s has no TCP port", id)
	}
	return ports, nil
}

func (r envoyResolver) Port(name lb.Name, port string) (envoy.Port, error) {
	id, err := r.permit(routing.KindService, name)
	if err != nil {
		return envoy.Port{}, err
	}
	found, p := r.run.refs().servicePort(id, intstr.Parse(port), l4.TCP)
	if p != nil {
		return envoy.Port{}, errors.New(p.message)
	}
	return envoy.Port{ServicePort: found.ref, Number: found.number}, nil
}

func (r envoyResolver) Certificate(secret lb.Name) (routing.ID, error) {
	id, err := r.permit(routing.KindSecret, secret)
	if err == nil {
		_, _, err = r.run.refs().keyPair(id.Namespace, id.Name)
	}
	return id, err
}

func (r envoyResolver) CAs(secret lb.Name) (string, error) {
	id, err := r.permit(routing.KindSecret, secret)
	if err != nil {
		return "", err
	}
	return r.run.refs().caCertificates(id)
}
