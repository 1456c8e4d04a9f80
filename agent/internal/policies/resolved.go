package policies

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/observe/api"
	"causeway/policy"
)

// FQDN rules apply to addresses, so a verdict depends on the DNS responses that
// the client has received. Only its own node has them.

// resolved returns the names that the client has resolved, by address. If
// another node may know some, the trace refers to that node.
func (e *explainer) resolved(tr trace) (trace, map[netip.Addr][]string, error) {
	switch from := &tr.from; {
	case from.Kind != policy.Pod || e.peer != "":
	case from.node == e.self():
		names, err := e.enforcer.kernel.maps.Resolved(from.Address)
		if err != nil {
			return tr, nil, api.Unavailable("read the DNS responses of %s: %w", from.name, err)
		}
		return tr, names, nil
	case tr.leg.host != "" || from.Cluster != e.cluster || hasFQDNRule(e.snapshot.policies, &from.End):
		tr.askNode = from.node.String() // Its responses outlast the DNS rule.
	}
	return tr, nil, nil
}

func hasFQDNRule(policies []*policy.Policy, pod *policy.End) bool {
	return slices.ContainsFunc(policy.Selecting(policies, pod), func(p *policy.Policy) bool {
		return hasRule(p, isFQDNRule)
	})
}

func (e *explainer) withResolvedNames(tr trace, a netip.Addr) (trace, error) {
	tr, names, err := e.resolved(tr)
	tr.leg.resolved = names[a]
	return tr, err
}

// toName follows a connection to each address that the client has for a name.
func (e *explainer) toName(tr trace, to namedEnd) (all []trace, err error) {
	name := strings.ToLower(strings.TrimSuffix(to.name, "."))
	tr.leg.host = name
	tr.leg.dialedPort = tr.leg.Port
	tr, names, err := e.resolved(tr)
	if err != nil {
		return nil, err
	}
	addresses := slices.DeleteFunc(slices.SortedFunc(maps.Keys(names), netip.Addr.Compare), func(a netip.Addr) bool {
		return a.Is6() != tr.leg.IPv6 || !slices.Contains(names[a], name+".")
	})
	format := "the pod has resolved %s to %s"
	if len(addresses) == 0 {
		all = []trace{tr.deliveredTo(to, tr.port)}
		addresses = e.gatewaysServing(name, tr.leg.PolicyQuestion)
		format = "if %s resolves to %s"
	}
	for _, a := range addresses[:min(len(addresses), maxBackends)] {
		at, err := e.locate(a.String(), tr.leg.IPv6)
		if err != nil {
			return nil, err
		}
		traces, err := e.toAddress(tr.withStep(format, name, a), at)
		if err != nil {
			return nil, err
		}
		for _, one := range traces {
			if one.to == a.String() {
				one.to = to.name
			}
			all = append(all, one)
		}
	}
	return all, nil
}
