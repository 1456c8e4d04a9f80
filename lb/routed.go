package lb

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"causeway/internal/l4"
)

// Use is the set of roles that a service port has in Gateway API routes and
// Ingresses.
type Use uint16

const (
	// GatewayBackend is a TCP port that the gateway proxy connects to.
	GatewayBackend Use = 1 << iota
	// MeshBackend is a TCP port that the pods' proxy connects to, for a route
	// whose parent is a Service.
	MeshBackend
	// MeshParent is the parent of such a route.
	MeshParent
	// UDPBackend is a backend of a UDPRoute.
	UDPBackend
	// AllFrontends is a MeshParent whose routes also apply at its node ports and
	// external IPs.
	AllFrontends
	// Restricted is a MeshParent with an access control. It implies AllFrontends.
	Restricted
	// ExportRestricted is a port of a derived Service whose exported Service has
	// that port Restricted.
	ExportRestricted
	// Authenticated is a Restricted port whose access control asks who the client is.
	Authenticated
	// Encrypted is a MeshParent whose routes use TLS to their backends.
	Encrypted
)

// RoutedPort is a row of the routed-ports table: a TCP port that routes send
// requests to. Unlike a row of the routes table, it needs no L7 frontend.
type RoutedPort struct {
	Route
	// Use is GatewayBackend, MeshBackend or both.
	Use Use `json:"use"`
}

// isParent reports whether routes govern pods' requests to a port.
func (v ServiceView) isParent(p ServicePort) bool {
	return v.Uses[p.key()]&MeshParent != 0 && p.Protocol == l4.TCP
}

// isEncrypted reports whether a port's requests may leave the node only through the proxy.
func (v ServiceView) isEncrypted(p ServicePort) bool {
	return v.isParent(p) && v.Uses[p.key()]&Encrypted != 0
}

// routedPorts returns the TCP ports that are backends of routes, in each family
// that the service has.
func (v ServiceView) routedPorts(options L7Options) (ports []RoutedPort) {
	for _, s := range v.byPrecedence() {
		for _, p := range s.Ports {
			use := v.Uses[p.key()] & (GatewayBackend | MeshBackend)
			if use == 0 || p.Protocol != l4.TCP || v.importsRestricted(p.key()) || v.isPending(p.key()) {
				continue
			}
			for _, family := range s.families() {
				key := PortKey{Service: s.Name, Port: p.key(), Protocol: l4.TCP, Family: family}
				if !slices.ContainsFunc(ports, func(r RoutedPort) bool { return r.Port == key }) {
					ports = append(ports, RoutedPort{Route{
						Port: key, Number: p.Port, App: v.app(key), Options: options,
						Restricted:    v.Restricts(p.key()),
						Authenticated: v.Uses[p.key()]&Authenticated != 0,
					}, use})
				}
			}
		}
	}
	return ports
}

// routedOptions returns how routes' requests are balanced, which does not
// depend on AnnotationL7.
func (v ServiceView) routedOptions() (L7Options, *Problem) {
	s := v.governing()
	if s == nil {
		return DefaultL7Options(), nil
	}

	annotations, source := v.routedAnnotations(s)
	parsed, err := parseValid(annotations)
	options := v.Labels.withTiers(v.Self, parsed.Route)
	if err != nil {
		return options, &Problem{s.Cluster, "routes", fmt.Sprintf("routes ignore one of %s: %v",
			source, err)}
	}
	return options, nil
}

// parseValid parses the valid annotations, with the L7 options even if L7 is off. The error is
// about the first invalid one.
func parseValid(annotations map[string]string) (parsed Options, err error) {
	valid, rejected := ValidAnnotations(annotations)
	if len(rejected) > 0 {
		err = rejected[0].Err
	}

	// Neither fails for valid annotations.
	parsed, _ = ParseAnnotations(valid)
	parsed.Route, _ = parseL7(valid, parsed.Affinity)
	return parsed, err
}

// routedAnnotations returns the annotations that configure load balancing, and describes
// their source. A multi-cluster service has those of its ServiceImport, which
// are the oldest ServiceExport's exportedAnnotations.
func (v ServiceView) routedAnnotations(
	governing *Service,
) (annotations map[string]string, source string) {
	name, derived := governing.DerivedOf()
	if !derived {
		return governing.Annotations, "the annotations in cluster " + governing.Cluster
	}
	return balancingAnnotations(importOf(v.participants()).Annotations),
		"the exportedAnnotations of ServiceExport " + name.String()
}

// balancingAnnotations returns those of an export's annotations that Causeway reads.
func balancingAnnotations(exported map[string]string) map[string]string {
	read := maps.Clone(exported)
	maps.DeleteFunc(read, func(key, _ string) bool {
		return key != AnnotationAffinity && key != AnnotationAlgorithm && key != AnnotationL7Algorithm &&
			!strings.HasPrefix(key, "causeway.io/") && !HasMistypedPrefix(key)
	})
	return read
}

// importOf merges the exports of derived Services, if there are any.
func importOf(declared []*Service) Import {
	exports := map[string]Export{}
	for _, s := range declared {
		if e, ok := s.Export(); ok {
			exports[s.Cluster] = e
		}
	}
	if len(exports) == 0 {
		return Import{}
	}
	return MergeExports(exports)
}

// RoutedAffinity returns the cluster affinity of a UDPRoute's packets to the
// service: none, local or remote.
func (v ServiceView) RoutedAffinity() Affinity {
	options, _ := v.l4()
	return options.affinity
}

// SplitOf returns how the flows to a port are divided among clusters, or nil.
func (v ServiceView) SplitOf(port PortKey) *Split {
	options, _ := v.l4()
	return v.splitOf(&options, port)
}
