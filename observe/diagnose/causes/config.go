package causes

import (
	"fmt"
	"slices"
	"strings"

	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/observe/overview"
)

// checkConfiguration reports the Service's own faults.
func (d *diagnosis) checkConfiguration() {
	s := d.Service
	if s == nil {
		return
	}
	for _, step := range Steps(s, d.Gateways, nil) {
		switch {
		case step.OK:
		case step.What == "global":
			d.state(NotGlobal, Failing, independent, d.subject, "the Service is global "+step.Detail, "")
		case step.What == "ports":
			d.state(PortsDiffer, Failing, blocker, d.subject, step.Detail, "")
		case step.What == "backends":
			d.checkBackends()
		}
	}

	for _, m := range s.Mistakes {
		d.state(ID(m.ID), Degraded, independent, d.subject, m.Message, "")
	}
}

func (d *diagnosis) checkBackends() {
	s := d.Service
	id := NoBackend
	text := overview.Diagnose(s)
	switch {
	case text == "":
		return
	case s.ImportProblem != "":
		id = ImportFailed
	case s.Mismatch != nil && s.Mismatch.Message == text:
		id = ID(s.Mismatch.ID)
	case slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool { return f.Status.Error != "" }):
		id = NotApplied
	case len(s.Withheld) > 0:
		id = BackendsWithheld
	case slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool { return f.Closed != "" }):
		id = NotApplied
	case slices.ContainsFunc(s.Backends, func(b api.Backend) bool { return b.NodeDown }):
		id = NodeDown
	case overview.BlamesSelector(s):
		var selectors []string
		for _, declared := range s.Declared {
			var labels []string
			for key, value := range declared.Selector {
				labels = append(labels, key+"="+value)
			}
			slices.Sort(labels)
			if labels != nil {
				selectors = append(selectors, strings.Join(labels, ","))
			}
		}
		text = strings.TrimSpace(text + " " + list(selectors))
	}
	d.state(id, Failing, blocker, d.subject, text, "")
}

// Step is one check of a Service. A skipped one is also OK.
type Step struct {
	overview.Step
	Skipped bool `json:"skipped,omitempty"`
}

// Steps is [overview.Walk], corrected by the other evidence: the parent of a route
// needs no backends of its own, and a policy need not admit nodes.
func Steps(s *api.Service, gateways api.GatewayList, probes []Probe) (steps []Step) {
	tries := make([]api.Try, len(probes))
	for i, p := range probes {
		tries[i] = p.Try
	}
	for _, step := range overview.Walk(s, tries) {
		steps = append(steps, Step{Step: step, Skipped: step.What == overview.StepUnused})
	}
	for i, p := range probes {
		if step := &steps[len(steps)-len(probes)+i]; p.Inconclusive() {
			step.OK = true
			step.Skipped = true
			step.Detail = fmt.Sprintf("%s in %s: a policy does not admit node %s; test from a client with --from",
				p.Address, p.Cluster, p.From)
		}
	}
	routed := slices.ContainsFunc(gateways.ServiceRoutes, func(r api.ServiceRoute) bool {
		return serviceOf(r.Service) == s.Name.String()
	})
	for i := range steps {
		if steps[i].What == "backends" && routed && len(s.Backends)+len(s.Withheld) == 0 {
			steps[i].OK = true
			steps[i].Detail = "none of its own; routes send its requests to other Services"
		}
	}
	return steps
}

// serviceOf removes the port from NAMESPACE/NAME:PORT.
func serviceOf(port string) string {
	name, _, _ := strings.Cut(port, ":")
	return name
}

// hasBackends reports whether every node is known to have a backend for each port.
func (d *diagnosis) hasBackends() bool {
	s := d.Service
	return s != nil && len(s.Backends) > 0 && overview.Diagnose(s) == "" &&
		!slices.ContainsFunc(s.Declared, func(d lb.Service) bool { return d.InternalLocal || d.ExternalLocal }) &&
		!slices.ContainsFunc(s.Frontends, func(f api.Frontend) bool {
			return !slices.ContainsFunc(s.Backends, func(b api.Backend) bool { return b.Port.Port == f.ServicePort.Port })
		})
}

// checkNetwork reports what the agent knows about the paths to the backends.
func (d *diagnosis) checkNetwork() {
	if d.Service == nil || d.Status == nil {
		return
	}
	clusters := map[string]bool{}
	nodes := map[string]bool{}
	explained := map[string]bool{}
	for _, declared := range d.Service.Declared {
		clusters[declared.Cluster] = true
	}
	for _, b := range d.Service.Backends {
		clusters[b.Cluster] = true
		nodes[b.Cluster+"/"+b.Node] = true
	}
	for _, u := range d.Status.Unreachable {
		for _, name := range u.Nodes {
			if node := u.Cluster + "/" + strings.TrimPrefix(name, u.Cluster+"/"); nodes[node] {
				f := like(NodeUnreachable, blocker, u.From+" "+node,
					fixed(fmt.Sprintf("%s cannot reach %s, which has backends", u.From, node),
						"see clustermesh status on "+u.From+" for the blocked port"))
				f.target = d.subject
				f.live = Failing
				explained[node] = true
				d.find(f)
			}
		}
	}
	for _, p := range d.Probes {
		if p.NodeUnreachable() {
			explained[p.Cluster+"/"+p.Node] = true
		}
	}
	var down []string
	for _, b := range d.Service.Backends {
		if node := b.Cluster + "/" + b.Node; b.NodeDown && !explained[node] {
			down = append(down, node)
		}
	}
	if down != nil && overview.Diagnose(d.Service) == "" {
		d.state(NodeDown, Degraded, blocker, d.subject,
			"the backends on "+list(down)+" are out of service, because their nodes do not respond", "see clustermesh members")
	}
	for _, p := range d.Status.ProblemDetails {
		if p.ID == problem.PathMTU && p.Code == problem.CodeOwnCluster && clusters[d.Status.Cluster] {
			d.state(MTUReduced, Degraded, independent, d.subject, p.Message,
				"TCP adapts; for large UDP datagrams, raise the MTU between the nodes")
		}
	}
	for _, p := range d.Status.Peers {
		switch {
		case !clusters[p.Name]:
		case d.agentsDown(p.Name):
			d.reportAgentsDown(p.Name)
		case p.State == api.PeerNotConnected:
			d.state(PeerDisconnected, Degraded, independent, d.subject,
				fmt.Sprintf("cluster %s is not connected: %s", p.Name, strings.Join(p.Why[:min(1, len(p.Why))], "")),
				"run clustermesh troubleshoot "+p.Name)
		case p.Out.Narrowed:
			d.state(MTUReduced, Degraded, independent, d.subject, fmt.Sprintf(
				"the path to cluster %s drops large packets, so its MTU is reduced to %d bytes", p.Name, p.Out.MTU),
				"TCP adapts; for large UDP datagrams, raise the MTU between the clusters")
		}
	}
}

// checkRoutes reports the faults of the Gateway's routes and certificates, or of
// those that lead to the Service or have it as their parent.
func (d *diagnosis) checkRoutes() {
	routes := map[api.ObjectRef]api.GatewayRoute{}
	relevant := map[api.ObjectRef]bool{}
	for _, r := range d.Gateways.Routes {
		routes[r.ObjectRef] = r
		relevant[r.ObjectRef] = slices.ContainsFunc(r.Backends, func(b api.RouteBackend) bool {
			return serviceOf(b.Service) == d.subject
		})
	}

	// users has the objects on the subject's path, and whether all of their traffic is its own.
	users := map[api.ObjectRef]bool{}
	for _, r := range d.Gateways.ServiceRoutes {
		if serviceOf(r.Service) == d.subject {
			users[r.Route] = true
			d.checkRoute(routes[r.Route], true)
		}
	}
	if d.Gateway != nil && d.Gateways.Outage != "" {
		d.state(NotApplied, Failing, independent, "", "the gateway is not served: "+d.Gateways.Outage,
			"see clustermesh status on this node")
	}
	for _, g := range d.Gateways.Gateways {
		whole := d.Gateway != nil && d.Gateway.ObjectRef == g.ObjectRef
		for _, l := range g.Listeners {
			used := whole
			for _, ref := range l.Routes {
				if whole || relevant[ref] {
					used = true
					users[ref] = users[ref] || whole
					d.checkRoute(routes[ref], whole)
				}
			}
			if used {
				users[g.ObjectRef] = users[g.ObjectRef] || whole
				users[l.From] = users[l.From] || whole
				d.checkCertificates(g, l, routes, whole)
			}
		}
	}
	d.checkOtherCertificates(users)
}

// checkRoute reports all of a route's backends if whole is set, and otherwise only
// its references to the Service.
func (d *diagnosis) checkRoute(r api.GatewayRoute, whole bool) {
	for _, b := range r.Backends {
		switch own := serviceOf(b.Service) == d.subject; {
		case !whole && !own:
		case b.Invalid != "":
			d.state(RouteInvalid, Failing, independent, "",
				fmt.Sprintf("%s cannot use its backend %s: %s", r.ObjectRef, b.Service, b.Invalid), routeFix)
		case b.Ready == 0 && !own && b.External == "":
			// It may be a canary without traffic, so only failures make it a cause.
			target := d.subject
			if target == "" {
				target = serviceOf(b.Service)
			}
			impact := Degraded
			if slices.ContainsFunc(d.attempts, func(a *attempt) bool {
				return a.target == target && a.reason() == "no backend" && d.Now.Sub(a.at) < activeWindow
			}) {
				impact = Failing
			}
			d.state(NoBackend, impact, blocker, target,
				fmt.Sprintf("%s sends traffic to %s, which has no ready backend", r.ObjectRef, b.Service),
				"run clustermesh troubleshoot service/"+serviceOf(b.Service))
		}
	}
	if whole && len(r.Problems) > 0 && !slices.ContainsFunc(r.Backends, func(b api.RouteBackend) bool { return b.Invalid != "" }) {
		d.state(RouteInvalid, Failing, independent, "", fmt.Sprintf("%s: %s", r.ObjectRef, list(r.Problems)), routeFix)
	}
}
