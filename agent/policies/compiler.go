package policies

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/policy"
)

// compiler makes the sets of pods, each once however many pods have it.
type compiler struct {
	v view
	// made are the sets of this round and before those of the last, by all that they depend on.
	made, before map[string]compiled
	// ports are the values of the labels of ports that rules have asked for, and held those
	// that the last agent knew, while the tables are not whole.
	ports, held map[string][]string
	// byAddress: a set has the addresses of pods in it.
	byAddress bool
	asked     bool
}

type compiled struct {
	set *policy.Set
	// of keeps the policies alive, whose places in memory are in the key.
	of []*policy.Policy
	// byOthers: it depends on what other pods call their ports.
	byOthers bool
}

// begin a round. What it does not ask for is forgotten with the next.
func (c *compiler) begin(v view, portsChanged bool) {
	c.v, c.before, c.made = v, c.made, map[string]compiled{}
	if portsChanged || c.ports == nil {
		c.ports, c.byAddress = map[string][]string{}, false
		maps.DeleteFunc(c.before, func(_ string, one compiled) bool { return one.byOthers })
	}
}

// setsOf returns a pod's set, and that with the audited policies if there are some. Either may be nil.
func (c *compiler) setsOf(policies []*policy.Policy, subject policy.End) (enforced, audited *policy.Set) {
	all := policy.Selecting(policies, &subject)
	counting := policy.Enforced(all)
	if len(counting) < len(all) {
		audited = c.set(all, &subject)
	}
	return c.set(counting, &subject), audited
}

func (c *compiler) set(policies []*policy.Policy, subject *policy.End) *policy.Set {
	if len(policies) == 0 {
		return nil
	}
	ports := maps.Clone(subject.Labels)
	maps.DeleteFunc(ports, func(key, _ string) bool { return !strings.HasPrefix(key, policy.PortLabels) })
	key := []byte(identity.Labels(ports).String())
	for _, p := range policies {
		for i := range p.Specs {
			if p.Specs[i].About(subject) {
				key = fmt.Appendf(key, " %p", &p.Specs[i])
			}
		}
	}
	one, ok := c.made[string(key)]
	if !ok {
		one, ok = c.before[string(key)]
	}
	if !ok {
		c.asked = false
		one = compiled{set: policy.Compile(policies, subject, c), of: policies}
		one.byOthers = c.asked
	}
	c.made[string(key)] = one
	return one.set
}

// isNewPort tells whether labels have a number for a port's name that no set has.
func (c *compiler) isNewPort(labels identity.Labels) bool {
	for key, value := range labels {
		if values, asked := c.ports[key]; asked && (c.byAddress || !slices.Contains(values, value)) {
			return true
		}
	}
	return false
}

// PortValues implements policy.Receivers.
func (c *compiler) PortValues(label string) []string {
	c.asked = true
	if _, ok := c.ports[label]; !ok {
		values := slices.Clone(c.held[label])
		for id := range below(c.v, c.v.Identities, "") {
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
			match = id.Labels[label] == value
			matches[a.Identity] = match
		}
		if match {
			all = append(all, a.Prefix.Addr())
		}
	}
	return all
}
