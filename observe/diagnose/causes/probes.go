package causes

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"causeway/lb/outcome"
	"causeway/observe/api"
)

// backendOf replaces a probe's alias IP with the real one, as flows have it.
func (d *diagnosis) backendOf(p Probe) backend {
	address, _ := netip.ParseAddrPort(p.Address)
	if d.Service != nil {
		for _, b := range d.Service.Backends {
			if b.Address == address.Addr() && b.Real.IsValid() {
				return backend{p.Cluster, netip.AddrPortFrom(b.Real, address.Port())}
			}
		}
	}
	return backend{p.Cluster, address}
}

// backendNames lists the backends of a finding's failures and probes.
func (d *diagnosis) backendNames(f *finding) string {
	var names []string
	for _, a := range f.failures {
		names = append(names, podName(a.to))
	}
	for _, p := range f.probes {
		b := d.backendOf(p)
		name, known := d.pods[b]
		if !known {
			name = b.address.Addr().String() + " in " + p.Cluster
		}
		names = append(names, name)
	}
	return list(names)
}

func (d *diagnosis) checkProbes() {
	for _, p := range d.Probes {
		if p.PathMTU < p.MTU {
			d.state(MTUBlackHole, Failing, blocker, d.subject, fmt.Sprintf(
				"packets of %d bytes from %s to %s/%s are dropped while smaller ones get through, so large transfers hang",
				p.MTU, p.From, p.Cluster, p.Node),
				"raise the MTU of the network between the nodes, or lower Causeway's MTU")
		}
		var found finding
		switch {
		case p.Error == "", p.Inconclusive():
			continue
		case p.Refused():
			found = d.refusal(d.backendOf(p), d.Now)
		case p.NodeUnreachable():
			// This replaces the agent's report of the same pair, for its evidence.
			found = like(NodeUnreachable, blocker, p.From+" "+p.Cluster+"/"+p.Node, nil)
			found.target = d.subject
			d.find(found).describe = fixed(p.Cause, "")
		case p.NodeResponds() && p.Policy != nil:
			found = d.silence()
		default:
			found = like(Unknown, symptom, p.Address, fixed(
				fmt.Sprintf("%s cannot connect to %s in %s: %s", p.From, p.Address, p.Cluster, p.Error), p.Cause))
		}
		found.target = d.subject
		f := d.find(found)
		f.probes = append(f.probes, p)
		f.live = Failing
	}
}

// refusal tells a backend that has stopped from a port on which none is known to
// listen. Only a connection that was accepted before the refusal shows the former.
func (d *diagnosis) refusal(b backend, at time.Time) finding {
	port := b.address.Port()
	if d.listened == nil {
		d.listened = d.findListeners()
	}
	// Another cluster may run another version, with another port.
	if first, ok := d.listened[clusterPort{b.cluster, port}]; ok && b.cluster != "" && !first.After(at) {
		return like(BackendStopped, blocker, strconv.Itoa(int(port)), func(f *finding) (string, string) {
			return fmt.Sprintf("%s refused connections to port %d, which has accepted others in that cluster",
				d.backendNames(f), port), "check the pods' logs and restarts, and give them a readiness probe"
		})
	}
	return like(PortClosed, blocker, strconv.Itoa(int(port)), func(f *finding) (string, string) {
		fix := "check that the process runs, and listens on that port of the pod's IP"
		if d.Service != nil || (len(f.failures) > 0 && f.latest().connection.Service != nil) {
			fix = "compare the Service's targetPort with the port that the pods listen on, and check that their process runs"
		}
		return fmt.Sprintf("nothing listens on port %d of %s", port, d.backendNames(f)), fix
	})
}

type clusterPort struct {
	cluster string
	port    uint16
}

// findListeners returns when each port first accepted a connection. Without a
// Service the traffic is unrelated, so a port number proves nothing.
func (d *diagnosis) findListeners() map[clusterPort]time.Time {
	listened := map[clusterPort]time.Time{}
	refused := map[backend]bool{}
	for _, a := range d.attempts {
		if b, _ := a.backend(); a.failure == outcome.FailureRefused {
			refused[b] = true
		}
	}
	note := func(b backend, at time.Time) {
		if !refused[b] && d.Service != nil {
			at = time.Time{} // A sibling that never refuses shows it at any time.
		}
		key := clusterPort{b.cluster, b.address.Port()}
		if first, ok := listened[key]; (!ok || at.Before(first)) && (refused[b] || d.Service != nil) {
			listened[key] = at
		}
	}
	for _, a := range d.attempts {
		q := a.record.Request
		if b, ok := a.backend(); ok && ((a.connection != nil && a.failure != outcome.FailureDropped && accepted(a.connection)) ||
			(q != nil && q.Path != "" && q.Local == "" && q.Status > 0)) {
			note(b, a.at)
		}
	}
	for _, p := range d.Probes {
		if p.Error == "" {
			note(d.backendOf(p), d.Now)
		}
	}
	return listened
}

// recovered reports whether live checks contradict all of a finding's failures.
func (d *diagnosis) recovered(f *finding) bool {
	switch f.id {
	case NoBackend:
		return d.hasBackends()
	case PortClosed, BackendStopped, BackendSilent:
		return d.Service != nil && !slices.ContainsFunc(f.failures, func(a *attempt) bool {
			b, _ := a.backend()
			return d.isBackend(b) &&
				!slices.ContainsFunc(d.Probes, func(p Probe) bool { return p.Error == "" && d.backendOf(p) == b })
		})
	}
	return false
}

// isBackend reports whether the Service still sends connections there.
func (d *diagnosis) isBackend(b backend) bool {
	return slices.ContainsFunc(d.Service.Backends, func(row api.Backend) bool {
		ip := b.address.Addr()
		return row.Cluster == b.cluster && row.Number == b.address.Port() && (row.Address == ip || row.Real == ip)
	})
}

// checkClient adds the results from the pod that the user has named.
func (d *diagnosis) checkClient() {
	c := d.Client
	if c == nil {
		return
	}
	for _, answer := range c.Policy {
		id := EgressDenied
		side := answer.Egress
		if side.Allowed {
			id = IngressDenied
			side = answer.Ingress
		}
		if answer.Allowed || d.confirm(id) {
			continue
		}
		f := like(id, blocker, side.Why, fixed(
			fmt.Sprintf("policy denies connections from %s to %s port %d: %s", c.Pod, answer.To, answer.Port, side.Why),
			fmt.Sprintf("see the rules with clustermesh policy explain %s %s:%d", c.Pod, answer.To, answer.Port)))
		f.target = d.subject
		d.find(f).live = Failing
	}
	for _, t := range c.Tries {
		if t.Error != "" {
			d.state(Unknown, Failing, symptom, d.subject, fmt.Sprintf("%s cannot reach %s: %s", c.Pod, t.Address, t.Error), "")
		}
	}
}

// confirm marks the recorded denials of the client's connections as current, and
// reports whether there are any.
func (d *diagnosis) confirm(id ID) (found bool) {
	for _, f := range d.findings {
		if f.id == id && slices.ContainsFunc(f.failures, func(a *attempt) bool {
			return a.connection != nil && podName(a.from) == d.Client.Pod && d.Now.Sub(a.at) < 2*minQuiet
		}) {
			f.live = Failing
			found = true
		}
	}
	return found
}
