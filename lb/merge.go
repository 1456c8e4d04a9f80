package lb

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"causeway/identity"
)

// ServiceView is an agent's view of one service: every cluster's declaration
// with the same namespace and name.
type ServiceView struct {
	// Self and SelfID are the agent's own cluster.
	Self   string
	SelfID uint8
	// Node is the agent's node, and NodeAddresses are the IPs that serve its node
	// ports. Loopback addresses serve only the node's own processes.
	Node          string
	NodeAddresses []netip.Addr
	// Zone is the node's zone, or "" if unknown. Near holds the ports for which
	// topology hints select a subset of backends; see [HintCount].
	Zone string
	Near map[PortKey]Near
	// Distribution is from [DistributionOf]. For a global service that has one,
	// Subsets replaces Near, and InZone reports whether a node is in this one's zone.
	Distribution Near
	Subsets      map[PortKey]Subsets
	InZone       func(cluster, node string) bool
	// Peers holds the peers' IDs by name. Nearest lists those whose RTT is known, in
	// the order of [ByRTT].
	Peers   map[string]uint8
	Nearest []string
	// Counts holds the clusters of each whole port, if [Resolution.Counted] asks
	// for them. Syncing means that the datapath may have backends that they lack,
	// because the agent has restarted.
	Counts  map[PortKey][]Candidate
	Syncing bool
	// Ramps holds their ramps by cluster, if the service has a [Threshold].
	Ramps map[PortKey]map[string]Ramp
	// Drained holds the clusters that are drained.
	Drained map[string]bool
	// Boundary limits the clusters whose backends are used; see [SelectorFor].
	Boundary Boundary
	// Unimported lists the peers whose import scope lacks the service's namespace.
	Unimported []string
	// Labels are for [AnnotationPrefer], and include those that peers announce.
	Labels Fleet
	// GlobalOnly leaves non-global services and external traffic to another load
	// balancer. The non-global services that use L7 are still taken over.
	GlobalOnly bool
	// LeaveLocalL7 leaves AnnotationL7 of non-global services to that load balancer.
	LeaveLocalL7 bool
	// GlobalExternal, with GlobalOnly, gives global services external frontends, for
	// the sake of their remote backends.
	GlobalExternal bool
	// PolicyFrontends, with GlobalOnly, gives the cluster IPs of the other services
	// frontends too, marked PolicyOnly.
	PolicyFrontends bool
	// PeerPorts, with GlobalOnly, gives the remaining node ports and external IPs frontends
	// that are marked PolicyOnly, because the other load balancer is Cilium.
	PeerPorts bool
	// Maglev is this cluster's default for a service without [AnnotationAlgorithm].
	Maglev bool
	// Uses holds the roles that routes give to ports, by [PortKey.Port]. A service
	// with any has targets even with GlobalOnly.
	Uses map[string]Use
	// Proxied has the numbers of the TCP ports at which this node's proxy may have
	// connections. Those that no longer use L7 get [Frontend.Draining].
	Proxied []uint16
	// Access holds this cluster's access controls for the service.
	Access Access
	// Declared holds at most one declaration per cluster, in any order.
	Declared []Service
}

// Guard returns the reason why a cluster may not use an address as a service
// IP, for example because it belongs to a node, or "" if it may.
type Guard func(cluster string, address netip.Addr) (reason string)

// Refusal is a rejected frontend and the reason why it is not programmed.
type Refusal struct {
	Frontend
	Reason string `json:"reason"`
}

// local returns the local cluster's declaration, or nil.
func (v ServiceView) local() *Service { return v.Of(v.Self) }

// Of returns a cluster's declaration, or nil.
func (v ServiceView) Of(cluster string) *Service {
	for i := range v.Declared {
		if v.Declared[i].Cluster == cluster {
			return &v.Declared[i]
		}
	}
	return nil
}

// merged reports whether s is part of the service on this cluster's nodes. A
// non-global declaration is private to its cluster: a local one excludes all
// others, and a remote one is ignored.
func (v ServiceView) merged(s *Service) bool {
	if !v.serves(s) && !v.PolicyFrontends && len(v.Uses) == 0 && !v.hasPeerPorts(s) {
		return false
	}
	if s.Cluster == v.Self {
		return true
	}
	local := v.local()
	return s.Global && (local == nil || local.Global)
}

// affinity returns the local declaration's affinity, because "local" is
// relative to the client.
func (v ServiceView) affinity() Affinity {
	if local := v.local(); local != nil {
		return l4Affinity(local.Affinity)
	}
	return AffinityNone
}

// internalLocal reports whether this node's clients use only this node's
// backends. Only the local declaration counts: a remote cluster's setting would
// leave local clients without any backend.
func (v ServiceView) internalLocal() bool {
	local := v.local()
	return local != nil && local.InternalLocal
}

// sessionAffinity returns the governing declaration's timeout in seconds.
// Unlike cluster affinity, it means the same in every cluster.
func (v ServiceView) sessionAffinity() uint32 {
	if s := v.governing(); s != nil {
		return s.SessionAffinity
	}
	return 0
}

// nodeLocal reports whether the service has node-local ports and b is one of
// their backends.
func (v ServiceView) nodeLocal(b Backend) bool {
	local := v.local()
	return b.Cluster == v.Self && b.Node == v.Node && b.Node != "" && local != nil &&
		(local.InternalLocal || local.ExternalLocal)
}

// Targets returns the targets that the backends at one address of a cluster
// contribute to frontends of the same family: one per port and number that a
// backend listens on and its cluster declares. It returns none if the local
// cluster may not use them. If slices disagree, a backend that accepts new
// connections takes precedence.
//
// A backend on this node is also a target of the node-local port, if the local
// declaration has one. A backend hinted for this node is also a target of the
// matching [Near] subsets.
//
// The caller must quarantine targets whose node is down, and drained or
// terminating ones while better ones exist. The cost is independent of the service's size.
func Targets(view ServiceView, at ...Backend) []Target {
	owner := view.Of(at[0].Cluster)
	if owner == nil || owner.Name != at[0].Service || !view.merged(owner) {
		return nil
	}
	if (owner.Cluster != view.Self && !owner.Shared) || !view.Boundary.Admits(owner.Cluster) {
		return nil
	}

	var targets []Target
	for _, b := range at {
		own := view.targets(owner, b)
		if targets == nil && len(own) > 0 {
			targets = own[:0] // Most addresses have one row, so filter in place.
		}
		for _, target := range own {
			i := slices.IndexFunc(targets, func(t Target) bool {
				return t.TargetKey == target.TargetKey
			})
			switch {
			case i < 0:
				targets = append(targets, target)
			case targets[i].Terminating && !target.Terminating:
				targets[i] = target
			}
		}
	}
	return targets
}

// targets returns the targets of one of owner's backends.
func (v ServiceView) targets(owner *Service, b Backend) []Target {
	targets := make([]Target, 0, len(b.Ports))
	for _, listen := range b.Ports {
		// A backend's port number may differ from the Service's, so the name links the
		// two.
		i := slices.IndexFunc(owner.Ports, func(p ServicePort) bool {
			return p.Name == listen.Name && p.Protocol == listen.Protocol
		})
		if i < 0 || !v.mayUse(owner, owner.Ports[i]) {
			continue
		}

		target := Target{
			Port: portKey(owner.Name, owner.Ports[i], b.Address), Address: b.Address,
			Number:      listen.Port,
			Cluster:     b.Cluster,
			ClusterID:   b.ClusterID,
			Node:        b.Node,
			Real:        b.Real,
			Local:       owner.Cluster == v.Self,
			Terminating: b.Terminating,
			Standby:     b.Terminating && identity.IsForwarderName(b.Endpoint),
			Drained:     owner.Global && v.Drained[b.Cluster],
			Hinted:      v.hinted(b.Hints),
			Proximity:   proximity(v, &b),
		}
		targets = append(targets, target)
		for _, part := range v.parts(target, b) {
			in := target
			// No other cluster can take over a node-local port's connections.
			in.Port = part
			in.Drained = target.Drained && !part.NodeLocal
			targets = append(targets, in)
		}
	}
	return targets
}

// parts returns the subset ports that t belongs to, in addition to the whole
// port.
func (v ServiceView) parts(t Target, b Backend) (ports []PortKey) {
	add := func(set func(*PortKey)) {
		port := t.Port
		set(&port)
		ports = append(ports, port)
	}
	if v.nodeLocal(b) {
		add(func(p *PortKey) { p.NodeLocal = true })
	}
	for _, part := range nearParts(&v, &t) {
		add(func(p *PortKey) { p.Near = part })
	}
	return ports
}

// portKey returns the mesh-wide key of a port in a's family. An unnamed port is
// identified by its number.
func portKey(service Name, p ServicePort, a netip.Addr) PortKey {
	return PortKey{Service: service, Port: p.key(), Protocol: p.Protocol, Family: FamilyOf(a)}
}

// MergesWith reports whether two clusters' ports share their backends.
func (p ServicePort) MergesWith(q ServicePort) bool {
	return p.key() == q.key() && p.Protocol == q.Protocol
}

func (p ServicePort) key() string {
	if p.Name == "" {
		return strconv.Itoa(int(p.Port))
	}
	return p.Name
}

// byID sorts declarations by cluster ID, so that all nodes of a cluster agree on the order.
func byID(declared []*Service) []*Service {
	sorted := slices.Clone(declared)
	slices.SortFunc(sorted, func(a, b *Service) int {
		return cmp.Or(cmp.Compare(a.ClusterID, b.ClusterID), cmp.Compare(a.Cluster, b.Cluster))
	})
	return sorted
}

// Elect picks a winner when several services claim the same frontend key. It
// prefers the local cluster, then the lowest cluster ID, then the first name.
// It panics if claims is empty.
func Elect(self string, claims []Frontend) (Frontend, []Refusal) {
	sorted := slices.Clone(claims)
	slices.SortFunc(sorted, func(a, b Frontend) int { return compareFrontends(self, a, b) })
	winner := sorted[0]
	var refused []Refusal
	for _, f := range sorted[1:] {
		refused = append(refused, conflictRefusal(f, winner))
	}
	return winner, refused
}

func conflictRefusal(f, winner Frontend) Refusal {
	return Refusal{
		f, fmt.Sprintf("%s is taken by service %s of cluster %s",
			f.FrontendKey, winner.ServicePort.Service, winner.Cluster),
	}
}

func compareFrontends(self string, a, b Frontend) int {
	return cmp.Or(
		compareOwners(self, a.ClusterID, a.Cluster, b.ClusterID, b.Cluster),
		cmp.Compare(a.ServicePort.Service.Namespace, b.ServicePort.Service.Namespace),
		cmp.Compare(a.ServicePort.Service.Name, b.ServicePort.Service.Name),
		cmp.Compare(a.ServicePort.Port, b.ServicePort.Port),
	)
}

// compareOwners orders clusters by precedence for a frontend: self, then by ID.
func compareOwners(self string, aID uint8, a string, bID uint8, b string) int {
	switch {
	case a == b:
		return 0
	case a == self:
		return -1
	case b == self:
		return 1
	}
	return cmp.Or(cmp.Compare(aID, bID), cmp.Compare(a, b))
}

func (k FrontendKey) String() string {
	s := netip.AddrPortFrom(k.Address, k.Port).String() + "/" + string(k.Protocol)
	if k.Outside {
		s += "/outside"
	}
	if k.Redirect {
		s += "/redirect"
	}
	return s
}
