package policies

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
)

// remoteState is the state of other clusters that rules depend on. It is
// persisted: after a restart the kernel still routes to a peer whose etcd has
// not been read yet. Its maps are replaced, never modified once published.
type remoteState struct {
	// Aliases are keyed by cluster.
	Aliases map[string]identity.Aliases `json:"aliases,omitempty"`
	// Backends are those of the Services in toServices rules, keyed by Service.
	Backends map[string]map[netip.Addr]remoteBackend `json:"backends,omitempty"`
}

type remoteBackend struct {
	Cluster  string          `json:"cluster"`
	Identity identity.Number `json:"identity,omitempty"`
	// Until is set once the pod has left the Service.
	Until time.Time `json:"until,omitzero"`
}

// drainPeriod lets a remote pod that has left a Service finish its requests. It
// equals Kubernetes' default termination grace period.
const drainPeriod = 30 * time.Second

// readAliases updates the aliases and reports whether they have changed.
func (s *remoteState) readAliases(v view, mesh Mesh) bool {
	before := s.Aliases
	s.Aliases = map[string]identity.Aliases{}
	for cluster, aliases := range before {
		if !mesh.Settled(cluster) {
			s.Aliases[cluster] = aliases
		}
	}
	for peer := range withPrefix(v, v.Peers, "") {
		if len(peer.Aliases) > 0 {
			s.Aliases[peer.Name] = slices.Concat(peer.Aliases, peer.RealIPs.Spare)
		}
	}
	return !maps.EqualFunc(before, s.Aliases, slices.Equal)
}

// allAliases returns the aliases in a stable order, because set IDs depend on it.
func (s *remoteState) allAliases() (all []identity.Alias) {
	for _, cluster := range slices.Sorted(maps.Keys(s.Aliases)) {
		all = append(all, s.Aliases[cluster]...)
	}
	return all
}

// draining returns the backends that have left their Service, and the earliest
// time at which one expires.
func (s *remoteState) draining() (addresses map[netip.Addr]bool, next time.Time) {
	addresses = map[netip.Addr]bool{}
	for _, backends := range s.Backends {
		for a, b := range backends {
			if !b.Until.IsZero() {
				addresses[a], next = true, wait.Earliest(next, b.Until)
			}
		}
	}
	return addresses, next
}

// sharingClusters returns the other clusters to which a local Service is balanced.
func (v view) sharingClusters(name lb.Name) (clusters []string) {
	if local, _ := get(v, v.Services, lb.Service{Cluster: v.cluster, Name: name}); !local.Global {
		return nil
	}
	for _, s := range v.ServicesNamed(v.read, name) {
		if s.Cluster != v.cluster && s.Global && s.Shared {
			clusters = append(clusters, s.Cluster)
		}
	}
	return clusters
}

// remoteBackends returns a Service's backends in other clusters, including those
// of before that still apply. They are matched by address because a peer's
// selector is not published and may differ from the local one.
func (v view) remoteBackends(
	name lb.Name, before map[netip.Addr]remoteBackend, mesh Mesh,
) map[netip.Addr]remoteBackend {
	identityAt := func(cluster string, a netip.Addr) identity.Number {
		row, _ := get(v, v.Addresses, identity.Address{Cluster: cluster, Prefix: hostPrefix(a)})
		return row.Identity
	}
	all := map[netip.Addr]remoteBackend{}
	sharing := v.sharingClusters(name)
	now := time.Now()
	for a, b := range before {
		if b.Until.IsZero() && !mesh.Settled(b.Cluster) {
			all[a] = b
			continue
		}
		if b.Until.IsZero() {
			b.Until = now.Add(drainPeriod)
		}
		samePod := !b.Identity.Reserved() && b.Identity == identityAt(b.Cluster, a)
		if samePod && now.Before(b.Until) && slices.Contains(sharing, b.Cluster) {
			all[a] = b
		}
	}
	for _, cluster := range sharing {
		peer, _ := get(v, v.Peers, table.Peer{Name: cluster})
		for _, b := range v.BackendsFrom(v.read, cluster, name) {
			all[b.Address] = remoteBackend{Cluster: cluster, Identity: identityAt(cluster, b.Address)}
			// After a switch to or from real IPs, open connections use the pod's other address.
			if other := cmp.Or(b.Real, peer.RealIPs.Spare.Local(b.Address)); other != b.Address &&
				!identityAt(cluster, other).Reserved() {
				all[other] = all[b.Address]
			}
		}
	}
	return all
}

// withBackends returns addresses extended by those of backends, in a stable order.
func withBackends(addresses []netip.Prefix, backends map[netip.Addr]remoteBackend) []netip.Prefix {
	addresses = slices.Clip(addresses)
	for _, a := range slices.SortedFunc(maps.Keys(backends), netip.Addr.Compare) {
		addresses = append(addresses, hostPrefix(a))
	}
	return addresses
}
