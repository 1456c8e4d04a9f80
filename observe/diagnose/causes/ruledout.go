package causes

import (
	"fmt"
	"slices"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// ruledOut lists the causes that positive evidence excludes, each with its scope.
// The lack of a failure counts only in complete records that have traffic.
func (d *diagnosis) ruledOut() (all []string) {
	exclude := func(holds bool, text string, ids ...ID) {
		if holds && !slices.ContainsFunc(d.findings, func(f *finding) bool {
			return slices.Contains(ids, f.id) && f.impact != Over
		}) {
			all = append(all, text)
		}
	}
	var listening, reached, fullSize []string
	tested := 0
	for _, p := range d.Probes {
		node := p.Cluster + "/" + p.Node
		if p.Error == "" {
			listening = append(listening, p.Address)
		}
		if p.NodeResponds() && p.Node != "" {
			reached = append(reached, node)
			tested++
		}
		if p.MTU > 0 && p.PathMTU == p.MTU {
			fullSize = append(fullSize, node)
		}
	}
	exclude(d.hasBackends(), "missing backends: each port has some in service", NoBackend, NodeDown, NotApplied)
	exclude(listening != nil, "a closed port: "+list(listening)+" accepted a connection",
		PortClosed, BackendStopped, BackendSilent)
	exclude(tested > 0 && tested == len(d.Probes), "a blocked path: "+list(reached)+" responded",
		NodeUnreachable, NodeDown, PacketsLost, PeerDisconnected)
	exclude(fullSize != nil, "an MTU black hole: full-size packets reached "+list(fullSize), MTUBlackHole, MTUReduced)

	connections := 0
	requests := 0
	for _, a := range d.attempts {
		switch kind := a.stream().kind; {
		case a.at.Before(d.Traffic.Since) || !d.Traffic.Complete:
		case kind == flow.KindConnection:
			connections++
		case kind == flow.KindRequest && a.failure == "":
			requests++
		}
	}
	denials := []ID{EgressDenied, IngressDenied, SourceDenied, DNSDenied}
	recorded := func(ids ...ID) bool {
		return slices.ContainsFunc(d.findings, func(f *finding) bool { return slices.Contains(ids, f.id) })
	}
	if c := d.Client; c != nil && len(c.Policy) > 0 {
		exclude(!slices.ContainsFunc(c.Policy, func(a api.PolicyAnswer) bool { return !a.Allowed }),
			"an L4 policy: connections from "+c.Pod+" are allowed")
	}
	exclude(connections+requests > 0 && !recorded(denials...),
		fmt.Sprintf("a policy denial: none among %d recent connections and requests", connections+requests))
	exclude(requests > 0 && !recorded(BackendError, Unknown),
		fmt.Sprintf("server errors: none among %d recent requests", requests))
	return all
}
