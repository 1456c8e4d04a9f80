package policy

import (
	"math"
	"net/netip"
	"slices"

	"causeway/identity"
)

// Receivers resolves the named ports of destination pods.
type Receivers interface {
	// PortValues returns all values of a named port's label, sorted.
	PortValues(label string) []string
	// AddressesWith returns the addresses of the pods for which [End.HasPort] is true,
	// in a stable order.
	AddressesWith(label, value string) []netip.Addr
}

// Compile builds a subject's rule set from resolved policies. It returns nil if
// no rule or isolation applies.
func Compile(policies []*Policy, subject *End, others Receivers) *Set {
	c := compiler{subject: subject, others: others, Names: map[ID]Pattern{}, Peers: map[ID]Peer{}}
	for _, d := range []Direction{Egress, Ingress} {
		rules, isolating := rulesOf(policies, subject, d)
		// Isolation in the Baseline tier is that tier's last rule.
		late := len(isolating) > 0 && !skipsBaseline(isolating)
		if late {
			c.add(Match{Direction: d, Effect: Effect{Baseline: ranked(len(rules), Deny)}}, Peer{Any: true})
		} else if len(isolating) > 0 {
			c.add(Match{Direction: d, Effect: Effect{Flags: flagIsolated}}, Peer{Any: true})
		}
		for place, r := range rules {
			effect := effectOf(r, place)
			switch {
			case late && r.Policy.Tier == Baseline && r.Action == Pass:
				effect.Baseline = ranked(place, Deny)
			case late && r.L7 != nil:
				effect.Flags |= flagIsolated // L7 rules restrict only an isolated pod.
			}
			c.rule(r, Match{Direction: d, Effect: effect, L7: r.L7}, c.withPortNumbers(exemptionsOf(rules, place), d))
		}
	}
	c.addGuards(policies)
	if c.ingressCIDRs {
		// These entries show the datapath that the set supports hidden clients.
		c.Matches = append(c.Matches, Match{Direction: Ingress, Peers: []ID{hiddenV4, hiddenV6}})
	}
	if c.watchDNS {
		c.add(Match{Direction: Egress, Effect: Effect{Flags: flagDNS}, Ports: dnsPorts}, resolvers(subject.Cluster)...)
	}
	if len(c.Matches) == 0 {
		return nil
	}
	set := c.Set
	set.ID = max(hash(marshal(set.Matches)), ClosedSet+1)
	return &set
}

type compiler struct {
	Set
	subject *End
	others  Receivers
	// watchDNS: a policy kind without DNS rules has FQDN peers.
	watchDNS bool
	// ingressCIDRs: an ingress rule matches by address.
	ingressCIDRs bool
}

var dnsPorts = []Port{{Protocol: UDP, First: 53, Last: 53}, {Protocol: TCP, First: 53, Last: 53}}

// resolvers are the DNS servers that FQDN rules trust if no DNS rule names one. A
// pod's owner must not bypass an admin policy by running a DNS server.
func resolvers(cluster string) []Peer {
	system := Requirement{Key: identity.NamespaceLabel, Values: []string{"kube-system", "openshift-dns"}}
	return []Peer{
		{Kind: Pod, Pods: Selector{system, Is(ClusterLabel, cluster)}},
		{Kind: Host},
		{Block: netip.MustParsePrefix("169.254.0.0/16")}, // NodeLocal DNSCache
	}
}

func effectOf(r Cited, place int) (e Effect) {
	switch {
	case r.Policy.Tier == Admin:
		e.Admin = ranked(place, r.Action)
	case r.Policy.Tier == Baseline:
		e.Baseline = ranked(place, r.Action)
	case r.Action == Deny:
		e.Flags = flagDeny
	case r.L7 == nil:
		e.Flags = flagAllow
		if r.Direction == Egress {
			e.Flags |= flagByAddress // See add.
		}
	case len(r.L7.DNS) > 0:
		e.Flags = flagNarrow | flagDNS
	default:
		e.Flags = flagNarrow
	}
	if r.Authenticated {
		e.Flags |= flagAuthenticated
	}
	return e
}

// rule adds the matches of a rule, with m as the template.
func (c *compiler) rule(r Cited, m Match, exemptions []exemption) {
	var peers []Peer
	for _, p := range r.Peers {
		peers = append(peers, p)
		if p.Kind == Pod && r.Action == Deny {
			peers = append(peers, Peer{Kind: Stranger}, Peer{Kind: unchecked, Pods: p.Pods})
		}
		c.watchDNS = c.watchDNS || (p.Name != "" && r.Policy.Tier != Network)
		if r.Direction == Ingress && p.Block.IsValid() {
			c.ingressCIDRs = true
			m.Peers = p.appendHidden(m.Peers, r.Action)
		}
	}
	for _, port := range r.Ports {
		if port.Name != "" && r.Direction == Egress {
			c.addNamedPort(m, port, r.Rule, exemptions)
		} else {
			m.Ports = append(m.Ports, port.at(c.subject)...)
		}
	}
	if len(m.Ports) == 0 && len(r.Ports) > 0 {
		return
	}
	if r.deniesOwnNode(c.subject.NodeAddresses) {
		m.Peers = append(m.Peers, ownNode)
	}
	if r.AnyCarried {
		m.Peers = append(m.Peers, CarriedPeer)
	}
	c.addExempting(m, exemptions, peers)
}

// addNamedPort adds a match for each number that a named port has in any pod. A deny rule
// also covers every number of the pods whose identities may have omitted the port.
func (c *compiler) addNamedPort(m Match, port Port, r *Rule, exemptions []exemption) {
	label := identity.PortLabels + port.Name
	values := c.others.PortValues(label)
	if r.Action == Deny {
		values = append(slices.Clip(values), omittedPort)
	}

	for _, value := range values {
		m.Ports = port.resolveNamed(value)
		if value == omittedPort && r.Action == Deny {
			m.Ports = []Port{{Protocol: port.Protocol, Last: math.MaxUint16}}
		}
		if len(m.Ports) == 0 {
			continue
		}
		var having []Peer
		for _, p := range r.Peers {
			switch {
			case p.Any, p.Kind == Pod:
				p.Any, p.Kind, p.Pods = false, Pod, p.Pods.And(Is(label, value))
				p.Denies = r.Action == Deny
				having = append(having, p)
			case p.Block.IsValid() && !p.Outside:
				for _, a := range c.others.AddressesWith(label, value) {
					if one := netip.PrefixFrom(a, a.BitLen()); p.covers(one) {
						having = append(having, Peer{Block: one})
					}
				}
			}
		}
		c.addExempting(m, exemptions, having)
	}
}

// add adds a copy of m for some peers. The FQDN peers of a rule without L7
// restrictions have an effect of their own, and so a second match.
func (c *compiler) add(m Match, peers ...Peer) {
	isName := func(p Peer) bool { return p.Name != "" }
	if m.Effect.Flags&flagByAddress != 0 && slices.ContainsFunc(peers, isName) {
		named := m
		named.Effect.Flags ^= flagByAddress | flagByName
		c.add(named, slices.DeleteFunc(slices.Clone(peers), func(p Peer) bool { return !isName(p) })...)
		peers = slices.DeleteFunc(slices.Clone(peers), isName)
	}
	for _, p := range peers {
		id := p.id()
		m.Peers, c.Peers[id] = append(m.Peers, id), p
		if p.Name != "" {
			c.Names[id] = p.Name
		}
	}
	if len(m.Peers) > 0 {
		c.Matches = append(c.Matches, m)
	}
}

// Unchecked returns the ID that marks an identity which could not be tested against
// the peer's pod selector. Only deny rules with that selector match it.
func (p Peer) Unchecked() ID { return Peer{Kind: unchecked, Pods: p.Pods}.id() }

func (p Peer) id() ID {
	if p.Any {
		return Anybody
	}
	id := max(hash(marshal(p))&^Outside, firstHashed)
	if p.Outside {
		id |= Outside
	}
	return id
}
