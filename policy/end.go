package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
)

// Labels that selectors can use in addition to a pod's own, named as in Cilium.
const (
	ClusterLabel        = "io.cilium.k8s.policy.cluster"
	ServiceAccountLabel = "io.cilium.k8s.policy.serviceaccount"
	// NamespaceLabels is the prefix for the labels of the pod's namespace.
	NamespaceLabels = "io.cilium.k8s.namespace.labels."
	// NameLabel holds the name of a namespace or, in a Reference, of any object.
	NameLabel = "kubernetes.io/metadata.name"
)

// EntityLabel, with the value "ingress" and as the only requirement of a peer's
// namespace selector, stands for gateways in policy kinds without entities.
const EntityLabel = "causeway.io/entity"

// PortValue returns the PortLabels value for one port.
func PortValue(protocol string, port int) string { return fmt.Sprintf("%s-%d", protocol, port) }

// resolveNamed resolves a named port from the value of its PortLabels label.
func (p Port) resolveNamed(value string) (ports []Port) {
	for _, n := range identity.NamedPorts(value, p.Protocol.String()) {
		ports = append(ports, Port{Protocol: p.Protocol, First: n, Last: n})
	}
	return ports
}

// at resolves a port for a destination.
func (p Port) at(to *End) []Port {
	if p.Name == "" {
		return []Port{p}
	}
	return p.resolveNamed(to.Labels[identity.PortLabels+p.Name])
}

// Kind classifies an End.
type Kind string

const (
	Pod Kind = "pod"
	// Host is the subject's own node, and RemoteNode any other node in the mesh.
	Host       Kind = "host"
	RemoteNode Kind = "remote-node"
	World      Kind = "world"
	// Gateway is the gateway proxy of any node in the mesh or, as a destination,
	// a Gateway's virtual IP.
	Gateway Kind = "ingress"
	// Stranger is a pod whose labels are not known yet. It matches every pod
	// selector in a deny rule.
	Stranger Kind = "unknown pod"
	// unchecked is the kind of no End; see [Peer.Unchecked].
	unchecked Kind = "unchecked pod"
)

// End is one end of a connection.
type End struct {
	Kind    Kind
	Address netip.Addr
	// Within is set for a client whose address is hidden by a proxy or by source
	// NAT. It is the CIDR that the client is known to be in, which may be a /0.
	Within netip.Prefix
	// External is set for a pod or a node at a node port or host port. It is the client
	// that rules see unless one selects this End itself.
	External *End
	// Claimed means that nothing proves who such a client is, so rules can only deny it.
	Claimed bool
	// NodeAddresses are all addresses of a Host, or of the node of a pod that is given to Compile.
	NodeAddresses []netip.Addr
	// Names are the DNS names that the client has resolved to Address.
	Names []string

	// Cluster, Labels and Namespace (the namespace's labels) describe a pod.
	Cluster           string
	Labels, Namespace map[string]string
	// Omits says what Labels and Namespace may lack.
	Omits Omissions
}

// Node returns a node as the subject of a host firewall.
func Node(cluster, name string, a netip.Addr) End {
	return End{Kind: Host, Address: a, Cluster: cluster, Labels: map[string]string{NameLabel: name}}
}

// Named returns an external End that is known only by DNS name. The only CIDR
// it matches is the /0 of its address family.
func Named(name string, ipv6 bool) End {
	e := End{Kind: World, Address: netip.IPv4Unspecified(), Names: []string{name}}
	if ipv6 {
		e.Address = netip.IPv6Unspecified()
	}
	return e
}

// Label returns the value that selectors see for a key. A pod's own labels
// cannot override its cluster or its namespace's labels.
func (e *End) Label(key string) (value string, ok bool) {
	of, ofNamespace := strings.CutPrefix(key, NamespaceLabels)
	switch {
	case key == ClusterLabel:
		return e.Cluster, true
	case !ofNamespace:
		value, ok = e.Labels[key]
	case of == NameLabel:
		value, ok = e.Labels[identity.NamespaceLabel]
	default:
		value, ok = e.Namespace[of]
	}
	return value, ok
}

// Selector matches labels that meet all of its requirements.
type Selector []Requirement

// Requirement matches a label with one of Values, or with any value if Values
// is empty. Not inverts the result.
type Requirement struct {
	Key    string
	Values []string
	Not    bool
}

// Is returns the requirement key=value.
func Is(key, value string) Requirement { return Requirement{Key: key, Values: []string{value}} }

// Matches reports whether the labels meet all requirements.
func (s Selector) Matches(label func(key string) (string, bool)) bool {
	for i := range s {
		if !s[i].matches(label) {
			return false
		}
	}
	return true
}

func (r *Requirement) matches(label func(key string) (string, bool)) bool {
	value, ok := label(r.Key)
	return (ok && (len(r.Values) == 0 || slices.Contains(r.Values, value))) != r.Not
}

// Names reports whether the selector has a requirement for key.
func (s Selector) Names(key string) bool {
	return slices.ContainsFunc(s, func(r Requirement) bool { return r.Key == key })
}

// And returns a selector with additional requirements, without modifying s.
func (s Selector) And(more ...Requirement) Selector { return append(slices.Clip(s), more...) }

// String formats the selector in kubectl's syntax.
func (s Selector) String() string {
	parts := make([]string, len(s))
	for i, r := range s {
		parts[i] = r.String()
	}
	return strings.Join(parts, ",")
}

func (r Requirement) String() string {
	not := ""
	in := "in"
	if r.Not {
		not = "!"
		in = "notin"
	}
	switch len(r.Values) {
	case 0:
		return not + r.Key
	case 1:
		return r.Key + not + "=" + r.Values[0]
	}
	return fmt.Sprintf("%s %s (%s)", r.Key, in, strings.Join(r.Values, ","))
}
