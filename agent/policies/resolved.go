package policies

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/agent/api"
	"causeway/policy"
)

// FQDN rules apply to addresses, so a verdict depends on the DNS responses that
// the client has received. Only its own node has them.

// resolved returns the names that the client has resolved, by address. If another
// node may know some, the way refers to it.
func (e *explainer) resolved(w way) (way, map[netip.Addr][]string, error) {
	switch from := &w.from; {
	case from.Kind != policy.Pod || e.peer != "":
	case from.node == e.self():
		names, err := e.enforcer.kernel.maps.Resolved(from.Address)
		if err != nil {
			return w, nil, api.Unavailable("read the DNS responses of %s: %w", from.name, err)
		}
		return w, names, nil
	case w.leg.host != "" || from.Cluster != e.cluster || hasFQDNRule(e.now.policies, &from.End):
		w.askNode = from.node.String() // Its responses outlast the DNS rule.
	}
	return w, nil, nil
}

func hasFQDNRule(policies []*policy.Policy, pod *policy.End) bool {
	return slices.ContainsFunc(policy.Selecting(policies, pod), func(p *policy.Policy) bool {
		return hasRule(p, isFQDNRule)
	})
}

func (e *explainer) withResolvedNames(w way, a netip.Addr) (way, error) {
	w, names, err := e.resolved(w)
	w.leg.resolved = names[a]
	return w, err
}

// toName follows a connection to each address that the client has for a name.
func (e *explainer) toName(w way, to place) (all []way, err error) {
	name := strings.ToLower(strings.TrimSuffix(to.name, "."))
	w.leg.host = name
	w, names, err := e.resolved(w)
	if err != nil {
		return nil, err
	}
	addresses := slices.DeleteFunc(slices.SortedFunc(maps.Keys(names), netip.Addr.Compare), func(a netip.Addr) bool {
		return a.Is6() != w.leg.IPv6 || !slices.Contains(names[a], name+".")
	})
	how := "the pod has resolved %s to %s"
	if len(addresses) == 0 {
		all = []way{w.arriving(to, w.port)}
		addresses, how = e.gatewaysServing(name, w.leg.PolicyQuestion), "if %s resolves to %s"
	}
	for _, a := range addresses[:min(len(addresses), mostBackends)] {
		at, err := e.locate(a.String(), w.leg.IPv6)
		if err != nil {
			return nil, err
		}
		ways, err := e.toAddress(w.through(how, name, a), at)
		if err != nil {
			return nil, err
		}
		for _, one := range ways {
			if one.to == a.String() {
				one.to = to.name
			}
			all = append(all, one)
		}
	}
	return all, nil
}
