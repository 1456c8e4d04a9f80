// Package policy defines one model for all kinds of network policy. [Decide] is
// the reference evaluator, and [Compile] builds the rule sets that the datapath
// and the proxy enforce. The package does no I/O.
package policy

import (
	"fmt"
	"net/netip"
	"slices"

	"causeway/internal/iprange"
)

// Direction is a connection's direction relative to the policy's subject.
type Direction uint8

// The BPF programs use the same values.
const (
	Egress Direction = iota
	Ingress
)

func (d Direction) String() string { return [...]string{"egress", "ingress"}[d] }

// Tier orders policies. A tier is evaluated only if no earlier one has decided.
type Tier uint8

const (
	Admin Tier = iota
	// Network is the union of NetworkPolicies and Cilium's kinds.
	Network
	Baseline
)

// Action is what a rule does with matching traffic.
type Action uint8

// The BPF programs use the same values.
const (
	Allow Action = iota
	Deny
	// Pass skips to the next tier.
	Pass
)

// Policy is a parsed network policy of any kind.
type Policy struct {
	Ref      Ref
	Tier     Tier
	Priority int // lowest first; unused in the Network tier
	// Guest marks a policy shared by another cluster. It is evaluated after the
	// local policies of its tier.
	Guest bool
	// Audit counts the policy's denials without enforcing them.
	Audit bool
	Specs []Spec
	// Warnings name valid fields that may not do what their author expects.
	Warnings []string
	// Differences are the warnings about what Cilium does otherwise.
	Differences []Difference
}

// Difference is a warning about a field that Cilium enforces differently.
type Difference struct {
	Kind    DifferenceKind
	Warning string
}

// DifferenceKind compares Causeway's enforcement of a field with Cilium's.
type DifferenceKind int

const (
	// AllowsMore admits traffic by a rule that Cilium rejects.
	AllowsMore DifferenceKind = iota
	// DeniesMore denies traffic that Cilium admits.
	DeniesMore
)

// Spec holds the rules for one selection of pods or nodes.
type Spec struct {
	Subject Selector
	// Nodes, if set, selects nodes instead of pods. Resolve converts it to Subject.
	Nodes *Reference
	// Gateways is set if the spec also selects the gateway proxies.
	Gateways bool
	// Isolates enables default deny, by Direction. In the Baseline tier, it applies
	// after that tier's rules.
	Isolates [2]bool
	Rules    []Rule
	// Guards are independent of all rules; see [Refuses].
	Guards []Guard `json:",omitempty"`
}

// About reports whether the spec selects e.
func (s *Spec) About(e *End) bool {
	if e.Kind == Gateway {
		return s.Gateways
	}
	if e.Kind == Pod && e.lacksUsedLabels() {
		return s.Nodes == nil && s.Subject.maySelect(e)
	}
	return (s.Nodes == nil) == (e.Kind == Pod) && s.Subject.Matches(e.Label)
}

// Rule matches a connection if one of its peers and one of its ports match.
type Rule struct {
	// Name is the rule's field path, such as "spec.ingress[0]".
	Name      string
	Direction Direction
	Action    Action
	Peers     []Peer
	Ports     []Port // empty means all ports and protocols
	// L7 restricts the allowed content. If nil, any content is allowed.
	L7 *L7
	// Authenticated requires traffic to use WireGuard or stay on one node.
	Authenticated bool
	// DeniesHost makes an ingress deny rule apply to the pod's own node. Only a valid
	// Cilium rule has it, so that a typo never fails the kubelet's probes.
	DeniesHost bool
	// DeniesHostOf does the same only for a node that has an address of these objects.
	// Resolve puts their addresses into deniedHosts.
	DeniesHostOf *Reference
	deniedHosts  []netip.Prefix
	// AnyCarried makes the rule match every peer of a connection with [Connection.Carried].
	// Like a wildcard, it selects no one in particular.
	AnyCarried bool `json:",omitempty"`
}

// deniesOwnNode reports whether the rule applies to a pod's own node with these addresses.
func (r *Rule) deniesOwnNode(addresses []netip.Addr) bool {
	return r.DeniesHost || slices.ContainsFunc(r.deniedHosts, func(p netip.Prefix) bool {
		return slices.ContainsFunc(addresses, p.Contains)
	})
}

// Protocol is an IP protocol number.
type Protocol uint8

const (
	ICMP   Protocol = 1
	TCP    Protocol = 6
	UDP    Protocol = 17
	ICMPv6 Protocol = 58
	SCTP   Protocol = 132
	// portless, a reserved number, stands for all protocols but TCP, UDP and SCTP in a Set.
	portless Protocol = 255
)

// Protocols maps names to protocol numbers.
var Protocols = map[string]Protocol{
	"TCP": TCP, "UDP": UDP, "SCTP": SCTP, "ICMP": ICMP, "ICMPV6": ICMPv6,
	"IGMP": 2, "IPIP": 4, "IPV6": 41, "GRE": 47, "ESP": 50, "AH": 51, "VRRP": 112,
}

func (p Protocol) String() string {
	for name, known := range Protocols {
		if p == known {
			return name
		}
	}
	return fmt.Sprintf("protocol %d", uint8(p))
}

// Port is a range of ports or ICMP types, or a named port of the destination pod.
type Port struct {
	Protocol Protocol `json:"protocol"`
	First    uint16   `json:"first"`
	Last     uint16   `json:"last"`
	Name     string   `json:"name,omitempty"`
}

func (p Port) String() string {
	switch {
	case p.Name != "":
		return fmt.Sprintf("%s/%s", p.Name, p.Protocol)
	case p.First == p.Last:
		return fmt.Sprintf("%d/%s", p.First, p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Protocol)
}

func (p Port) has(protocol Protocol, port uint16) bool {
	if p.Protocol == portless {
		return !protocol.hasPorts()
	}
	return p.Protocol == protocol && p.First <= port && port <= p.Last
}

func (p Protocol) hasPorts() bool { return p == TCP || p == UDP || p == SCTP }

// Peer matches the other end of a connection. Exactly one of Any, Kind, Block,
// Addresses, Name and Of is set.
type Peer struct {
	Any  bool
	Kind Kind
	// Pods selects the pods if Kind is Pod.
	Pods  Selector
	Block netip.Prefix
	// Addresses are sorted. Unlike a Block for each, they need only one rule entry per port.
	Addresses []netip.Addr `json:",omitempty"`
	// Name matches the addresses to which the pod has resolved matching DNS names.
	Name Pattern
	// Of refers to objects that define the peers; see Policy.Resolve.
	Of *Reference

	// Except excludes CIDRs from Block, or from the CIDRs of Of.
	Except []netip.Prefix
	// Outside excludes the addresses of pods and nodes.
	Outside bool

	// Denies marks the resolved selector of a deny rule, which also matches by the
	// labels that an identity omits.
	Denies bool `json:",omitempty"`
	// Unless holds a deny rule's exemptions on some ports. The first that matches decides.
	Unless []Exemption `json:",omitempty"`
	// unqualified marks a resolved selector whose author has named no cluster.
	unqualified bool
}

// Matches reports whether the peer matches e.
func (p *Peer) Matches(e *End) bool {
	switch {
	case p.Any:
		return true
	case p.Outside && e.Kind != World:
		return false
	case p.Kind != "":
		return p.Kind == e.Kind && p.selects(e)
	case p.Name != "":
		return slices.ContainsFunc(e.Names, p.Name.Matches)
	case e.Within.IsValid() && len(p.Addresses) > 0:
		return false
	case e.Within.IsValid():
		return p.containsAll(e.Within)
	case e.Address.IsUnspecified():
		return p.Block.Bits() == 0 && p.Block.Contains(e.Address)
	}
	return p.covers(netip.PrefixFrom(e.Address, e.Address.BitLen()))
}

// covers reports whether a prefix is in the block and outside its exceptions.
func (p *Peer) covers(inner netip.Prefix) bool {
	if len(p.Addresses) > 0 {
		_, found := slices.BinarySearchFunc(p.Addresses, inner.Addr(), netip.Addr.Compare)
		return found && inner.IsSingleIP()
	}
	return iprange.Contains(p.Block, inner) && !iprange.AnyContains(p.Except, inner)
}

func (p Peer) String() string {
	text := p.Block.String()
	switch {
	case p.Any:
		return "anybody"
	case p.Kind == Pod:
		return "pods with " + p.Pods.String()
	case p.Kind != "":
		return string(p.Kind)
	case len(p.Addresses) > 0:
		return fmt.Sprint(len(p.Addresses), " addresses")
	case p.Name != "":
		text = string(p.Name)
	case len(p.Except) > 0:
		text += fmt.Sprint(" except ", p.Except)
	}
	if p.Outside {
		text += " outside the mesh"
	}
	return text
}
