package causes

import (
	"fmt"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/lb"
	"causeway/lb/outcome"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/observe/overview"
)

// checkClusters reports the mistakes between clusters that leave some backends in
// service. checkBackends reports those that leave none.
func (d *diagnosis) checkClusters() {
	s := d.Service
	if s == nil {
		return
	}
	if m := s.Mismatch; m != nil && !m.Failing && !d.hasFound(ID(m.ID)) {
		switch {
		case m.ID == api.MismatchNotExported: // It explains nothing in this cluster.
			d.state(NotExported, Failing, independent, d.subject, m.Message, "")
		case d.failsNow(func(a *attempt) bool { return a.failure == outcome.FailureNoBackend }):
			d.state(ID(m.ID), Failing, blocker, d.subject, m.Message, "")
		default:
			d.state(ID(m.ID), Degraded, independent, d.subject, m.Message, "")
		}
	}
	if d.Status != nil {
		d.checkImport()
		d.checkIngresses()
	}
}

func (d *diagnosis) hasFound(id ID) bool {
	return slices.ContainsFunc(d.findings, func(f *finding) bool { return f.id == id })
}

// failsNow reports whether a recent failure meets a condition.
func (d *diagnosis) failsNow(meets func(*attempt) bool) bool {
	return slices.ContainsFunc(d.attempts, func(a *attempt) bool {
		return a.failure != "" && d.Now.Sub(a.at) < activeWindow && meets(a)
	})
}

// checkImport reports a multi-cluster service that this cluster has not imported.
// Its backends may still accept the node's test connections.
func (d *diagnosis) checkImport() {
	s := d.Service
	self := d.Status.Cluster
	name := lb.Name{Namespace: s.Name.Namespace, Name: lb.ImportName(s.Declared)}
	if name.Name != "" && !d.hasFound(ImportFailed) && (lb.ServiceView{Declared: s.Declared}).Of(self) == nil {
		d.state(ImportFailed, Failing, blocker, d.subject,
			fmt.Sprintf("%s has not imported %s, so it has no IP or DNS name there", self, name),
			fmt.Sprintf("check that %s has namespace %s and the MCS-API CRDs, and the ServiceImport's Events", self, name.Namespace))
	}
}

// Unmirrored reports whether a Service has backends, but its EndpointSlices in a
// cluster list none of them.
func Unmirrored(s *api.Service, status *api.Status) bool {
	if status == nil || status.Kubernetes == nil {
		return false
	}
	own := lb.ServiceView{Declared: s.Declared}.Of(status.Cluster)
	return own != nil && own.Global && !own.Headless && own.Annotations[lb.AnnotationSyncSlices] != "true" &&
		len(s.Backends) > 0 && !slices.ContainsFunc(s.Backends, func(b api.Backend) bool { return b.Cluster == own.Cluster })
}

// MirrorFix is the remedy for a Service that is [Unmirrored].
const MirrorFix = "add the annotation " + lb.AnnotationSyncSlices + `: "true" to the Service`

func (d *diagnosis) checkIngresses() {
	namespace := d.Service.Name.Namespace
	for _, name := range d.Ingresses {
		ref := api.ObjectRef{Kind: "Ingress", Namespace: namespace, Name: name}
		ours := slices.ContainsFunc(d.Gateways.Routes, func(r api.GatewayRoute) bool { return r.ObjectRef == ref })
		if !ours && Unmirrored(d.Service, d.Status) {
			d.state(NotMirrored, Failing, independent, d.subject, fmt.Sprintf("Causeway does not serve Ingress %s/%s, and "+
				"its controller finds no endpoint: the backends are in other clusters, and not in the EndpointSlices of %s",
				namespace, name, d.Status.Cluster), MirrorFix)
		}
	}
}

// agentsDown reports whether a peer's nodes forward traffic, but have no agent.
func (d *diagnosis) agentsDown(peer string) bool {
	return slices.ContainsFunc(d.Status.Gossip.Clusters, func(r identity.Reach) bool {
		return r.Cluster == peer && r.State == identity.ReachControlPlaneDown
	})
}

// reportAgentsDown names it as a cause only if the peer's backends seem outdated.
func (d *diagnosis) reportAgentsDown(peer string) {
	impact := Degraded
	if (overview.Diagnose(d.Service) != "" && len(d.Service.Backends) == 0) ||
		(slices.ContainsFunc(d.Probes, func(p Probe) bool { return p.Cluster == peer && p.Error != "" && !p.Refused() }) &&
			!slices.ContainsFunc(d.attempts, func(a *attempt) bool { return d.justReached(a, peer) })) ||
		d.failsNow(func(a *attempt) bool { return a.to.Cluster == peer && a.failure == outcome.FailureUnanswered }) {
		impact = Failing
	}
	found := d.state(PeerAgentsDown, impact, blocker, d.subject, fmt.Sprintf("no agent of %s is in the mesh, so its backends "+
		"are not updated: pods that have been replaced still get connections, and new ones get none", peer),
		"start the agents in "+peer+", or else run clustermesh troubleshoot "+peer)
	found.peer = peer
}

// justReached shows that a failed probe is a policy's doing, which a peer without
// agents cannot confirm.
func (d *diagnosis) justReached(a *attempt, peer string) bool {
	return a.failure == "" && a.to.Cluster == peer && d.Now.Sub(a.at) < minQuiet
}

// unresolved is the finding for a Service's name that gets NXDOMAIN. The recording
// agent gives the reason if it knows the Service.
func unresolved(a *attempt) finding {
	why := a.record.Detail
	if why == "" {
		why = "check the name and namespace, the ServiceExport, the scopes, and that a headless Service has ready pods"
	}
	return like(NameNotResolved, independent, why, func(f *finding) (string, string) {
		return fmt.Sprintf("%s gets NXDOMAIN for %s: %s", f.clients(), f.each((*attempt).query), why), ""
	})
}

// lacksExport reports whether a query for a whole Service in the clusterset zone
// gets NXDOMAIN. No default search domain produces such a name.
func lacksExport(q *flow.DNS) bool {
	name, host, _, _ := lb.ParseDNSName(q.Query)
	return q.RCode == "NXDOMAIN" && host == "" && strings.HasSuffix(name.Name, lb.ImportSuffix)
}

func dialedRealIP(a *attempt) finding {
	return like(RealIP, blocker, a.to.Hint, func(f *finding) (string, string) {
		if f.impact == Over { // The alias in the hint may have been removed since.
			return fmt.Sprintf("%s connected to %s, a real IP that needed an alias at the time", f.clients(), a.to.IP),
				"clustermesh peers shows whether aliases are still in use"
		}
		return fmt.Sprintf("%s connects to %s, %s", f.clients(), a.to.IP, a.to.Hint),
			"connect by DNS name or alias IP, or, unless the pod CIDRs overlap, run clustermesh peers set-pod-ips PEER real"
	})
}
