package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
)

// Labels that selectors can ask for besides a pod's own. The names are Cilium's.
const (
	ClusterLabel        = "io.cilium.k8s.policy.cluster"
	ServiceAccountLabel = "io.cilium.k8s.policy.serviceaccount"
	// NamespaceLabels is put before each label of the pod's namespace.
	NamespaceLabels = "io.cilium.k8s.namespace.labels."
	// NameLabel is every namespace's own name, and in References any object's.
	NameLabel = "kubernetes.io/metadata.name"
)

// PortLabels is put before the name of a pod's port, to make a label of its identity.
// The value is like "TCP-8080"; several are joined by "_".
const PortLabels = "port.causeway.io/"

// PortValue is that value, of one port.
func PortValue(protocol string, port int) string { return fmt.Sprintf("%s-%d", protocol, port) }

// numbered returns the ports that a named one is in a pod with that value of its label.
func (p Port) numbered(value string) (ports []Port) {
	for one := range strings.SplitSeq(value, "_") {
		protocol, digits, _ := strings.Cut(one, "-")
		if n, err := strconv.ParseUint(digits, 10, 16); err == nil && Protocols[protocol] == p.Protocol {
			ports = append(ports, Port{Protocol: p.Protocol, First: uint16(n), Last: uint16(n)})
		}
	}
	return ports
}

// at returns what a port is at a receiver.
func (p Port) at(to *End) []Port {
	if p.Name == "" {
		return []Port{p}
	}
	return p.numbered(to.Labels[PortLabels+p.Name])
}

// Kind of an end.
type Kind string

const (
	Pod Kind = "pod"
	// Host is the node of the pod that is judged, and RemoteNode any other of the mesh.
	Host       Kind = "host"
	RemoteNode Kind = "remote-node"
	World      Kind = "world"
	// Stranger is a pod whose labels are not known yet. Rules that deny some pods deny it.
	Stranger Kind = "unknown pod"
)

// End is one end of a connection.
type End struct {
	Kind    Kind
	Address netip.Addr
	// Names for which DNS has given the other end this address.
	Names []string

	// Of a pod:
	Cluster           string
	Labels, Namespace map[string]string
}

// Node returns a node as its own policies see it.
func Node(cluster, name string, a netip.Addr) End {
	return End{Kind: Host, Address: a, Cluster: cluster, Labels: map[string]string{NameLabel: name}}
}

// Named returns an end outside of the mesh of which only a name is known. Its address
// is in no range but that of its whole family.
func Named(name string, ipv6 bool) End {
	e := End{Kind: World, Address: netip.IPv4Unspecified(), Names: []string{name}}
	if ipv6 {
		e.Address = netip.IPv6Unspecified()
	}
	return e
}

// Label returns what a selector sees under a key. No label of a pod's own can stand
// in for its cluster or for its namespace's.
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

// Selector wants all of its requirements.
type Selector []Requirement

// Requirement wants a label with one of the values, or with any if there are none.
// Not wants the opposite.
type Requirement struct {
	Key    string
	Values []string
	Not    bool
}

// Is wants a label with a value.
func Is(key, value string) Requirement { return Requirement{Key: key, Values: []string{value}} }

// Matches tells whether labels are as it wants.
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

// Names tells whether it asks for a key.
func (s Selector) Names(key string) bool {
	return slices.ContainsFunc(s, func(r Requirement) bool { return r.Key == key })
}

// And returns a selector that wants more.
func (s Selector) And(more ...Requirement) Selector { return append(slices.Clip(s), more...) }

// String is in kubectl's syntax.
func (s Selector) String() string {
	parts := make([]string, len(s))
	for i, r := range s {
		parts[i] = r.String()
	}
	return strings.Join(parts, ",")
}

func (r Requirement) String() string {
	not, in := "", "in"
	if r.Not {
		not, in = "!", "notin"
	}
	switch len(r.Values) {
	case 0:
		return not + r.Key
	case 1:
		return r.Key + not + "=" + r.Values[0]
	}
	return fmt.Sprintf("%s %s (%s)", r.Key, in, strings.Join(r.Values, ","))
}
