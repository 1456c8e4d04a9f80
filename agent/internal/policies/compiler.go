package policies

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// compiler compiles rule sets. Pods with the same rules share one set.
type compiler struct {
	v view
	// current and previous cache the sets of this round and the last, keyed by
	// all of their inputs.
	current, previous map[string]compiledSet
	// ports holds the values of the named-port labels that rules use.
	// savedPorts holds the previous agent's values until the tables are synced.
	ports, savedPorts map[string][]string
	// byAddress is true if a set contains pod addresses.
	byAddress bool
	usedPorts bool
}

type compiledSet struct {
	set *policy.Set
	// policies keeps the policies alive, because the cache key contains their
	// addresses.
	policies []*policy.Policy
	// usesPeerPorts is true if the set depends on other pods' named ports.
	usesPeerPorts bool
}

// begin starts a round. Sets that it does not use are evicted by the next one.
func (c *compiler) begin(v view, portsChanged bool) {
	c.v = v
	c.previous = c.current
	c.current = map[string]compiledSet{}
	if portsChanged || c.ports == nil {
		c.ports = map[string][]string{}
		c.byAddress = false
		maps.DeleteFunc(c.previous, func(_ string, cs compiledSet) bool { return cs.usesPeerPorts })
	}
}

// setsOf returns a pod's enforced set and, if audit policies select it, the set
// that includes those. Either may be nil.
func (c *compiler) setsOf(policies []*policy.Policy, subject policy.End) (enforced, audited *policy.Set) {
	all := policy.Selecting(policies, &subject)
	active := policy.Enforced(all)
	if len(active) < len(all) {
		audited = c.compile(all, &subject)
	}
	return c.compile(active, &subject), audited
}

func (c *compiler) compile(policies []*policy.Policy, subject *policy.End) *policy.Set {
	if len(policies) == 0 {
		return nil
	}
	ports := maps.Clone(subject.Labels)
	maps.DeleteFunc(ports, func(key, _ string) bool { return !strings.HasPrefix(key, identity.PortLabels) })
	key := []byte(identity.Labels(ports).String())
	key = strconv.AppendBool(key, subject.Labels[policy.OmittedLabel] == policy.OmittedUsed)
	for _, a := range subject.NodeAddresses {
		key = a.AppendTo(append(key, ' '))
	}
	for _, p := range policies {
		for i := range p.Specs {
			if p.Specs[i].About(subject) {
				key = fmt.Appendf(key, " %p", &p.Specs[i])
			}
		}
	}
	cs, ok := c.current[string(key)]
	if !ok {
		cs, ok = c.previous[string(key)]
	}
	if !ok {
		c.usedPorts = false
		cs = compiledSet{set: policy.Compile(policies, subject, c), policies: policies}
		cs.usesPeerPorts = c.usedPorts
	}
	c.current[string(key)] = cs
	return cs.set
}

// isNewPort reports whether labels give a named port a number that the sets do
// not cover yet.
func (c *compiler) isNewPort(labels identity.Labels) bool {
	for key, value := range labels {
		if values, tracked := c.ports[key]; tracked && (c.byAddress || !slices.Contains(values, value)) {
			return true
		}
	}
	return false
}

// PortValues implements policy.Receivers.
func (c *compiler) PortValues(label string) []string {
	c.usedPorts = true
	if _, ok := c.ports[label]; !ok {
		values := slices.Clone(c.savedPorts[label])
		for id := range withPrefix(c.v, c.v.Identities, "") {
			if value, has := id.Labels[label]; has {
				values = append(values, value)
			}
		}
		slices.Sort(values)
		c.ports[label] = slices.Clone(slices.Compact(values))
	}
	return c.ports[label]
}

// AddressesWith implements policy.Receivers.
func (c *compiler) AddressesWith(label, value string) (all []netip.Addr) {
	c.byAddress = true
	matches := map[identity.Number]bool{}
	for a := range c.v.Addresses.Objects(c.v.read) {
		match, known := matches[a.Identity]
		if !known {
			id, _ := get(c.v, c.v.Identities, identity.Identity{Number: a.Identity})
			pod := c.v.pod(id.Cluster, id.Labels)
			match = pod.HasPort(label, value)
			matches[a.Identity] = match
		}
		if match {
			all = append(all, a.Prefix.Addr())
		}
	}
	return all
}
