package host

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"causeway/identity"
)

// The real CIDRs of a peer that is routed by address may contain other machines, so
// each of its pods has a route of its own.

// podsKey stands for all pod routes of a cluster in Routes.users.
func podsKey(owner identity.ClusterID) routeKey { return routeKey{owner: owner} }

// SetPod adds or removes the route to a peer's pod. Keep retries a failed addition.
func (r *Routes) SetPod(owner identity.ClusterID, ip netip.Addr, routed bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := routeKey{netip.PrefixFrom(ip, ip.BitLen()), owner}
	if !routed {
		delete(r.pods, key)
		return r.remove(key)
	}
	r.pods[key] = struct{}{}
	return r.writePod(key)
}

// InheritPods keeps the previous agent's routes to pods, until SetPod removes them.
// isPod tells those from other routes to a single IP.
func (r *Routes) InheritPods(isPod func(identity.ClusterID, netip.Addr) bool) (map[netip.Addr]identity.ClusterID, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	have, err := r.list()
	if err != nil {
		return nil, err
	}

	owners := map[netip.Addr]identity.ClusterID{}
	for key, mtu := range have {
		if key.prefix.IsSingleIP() && isPod(key.owner, key.prefix.Addr()) {
			r.pods[key] = struct{}{}
			r.set[key] = mtu
			owners[key.prefix.Addr()] = key.owner
		}
	}
	return owners, nil
}

func (r *Routes) writePod(key routeKey) error {
	r.set[key] = r.podMTU[key.owner]
	if err := r.handle.RouteReplace(r.route(key, r.set[key])); err != nil {
		return fmt.Errorf("setting the route to pod %s: %w", key.prefix.Addr(), err)
	}
	return nil
}

// updatePodMTU gives a cluster's pod routes the smallest MTU of its nodes.
func (r *Routes) updatePodMTU(owner identity.ClusterID) error {
	mtus := slices.Sorted(maps.Keys(r.users[podsKey(owner)]))
	if len(mtus) == 0 || mtus[0] == r.podMTU[owner] {
		return nil
	}
	r.podMTU[owner] = mtus[0]
	var errs []error
	for key := range r.pods {
		if key.owner == owner {
			errs = append(errs, r.writePod(key))
		}
	}
	return errors.Join(errs...)
}
