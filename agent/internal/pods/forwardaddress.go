package pods

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

// forwardAddresses sets a new forwarder's addresses. The caller must hold mu.
func (r *registry) forwardAddresses(ep *identity.Endpoint) error {
	if err := checkExternalLimit(r, ep); err != nil {
		return err
	}
	if !r.cfg.Node.Chained {
		return r.pools.next(ep)
	}
	taken := takenAddresses(r)
	var addresses []netip.Addr
	for _, family := range r.cfg.Node.Families {
		addresses = append(addresses, r.freed.choose(unclaimedAddresses(family, taken)))
	}
	for _, pool := range r.pools {
		addresses = append(addresses, r.freed.choose(borrowedAddresses(pool, taken)))
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	if !addresses[0].IsValid() {
		return api.Conflict("this node has no free address for %s: remove other external backends", ep.ID())
	}
	ep.Address = addresses[0]
	if len(addresses) > 1 {
		ep.Address6 = addresses[1]
	}
	return nil
}

// checkExternalLimit leaves three quarters of a node's pod IPs to pods.
func checkExternalLimit(r *registry, ep *identity.Endpoint) error {
	limit := lb.MaxExternalPerNode
	used := 0
	for _, pool := range r.pools {
		limit = min(limit, pool.size()/4)
	}
	for _, other := range r.byID {
		if other.External() {
			used++
		}
	}
	if ep.External() && used >= limit {
		return api.Conflict("it has reached its limit of %d external backends: add nodes, or list fewer addresses", limit)
	}
	return nil
}

// takenAddresses also knows other nodes' claims, and pods that are not attached yet.
func takenAddresses(r *registry) func(netip.Addr) bool {
	var used []netip.Addr
	for _, ep := range r.byID {
		used = append(used, ep.Addresses()...)
	}
	if r.cfg.Kubernetes != nil {
		running, _ := r.cfg.Kubernetes.RunningPods()
		for _, pod := range running {
			used = append(used, pod.Addresses...)
		}
	}
	t := r.cfg.Tables
	return func(a netip.Addr) bool {
		return slices.Contains(used, a) || len(t.ClaimsTo(t.DB.ReadTxn(), r.cfg.Node.Cluster, a)) > 0
	}
}

// unclaimedAddresses yields the free addresses for a numbered node. Their order is
// random, so that nodes rarely claim the same one at once.
func unclaimedAddresses(family identity.Family, taken func(netip.Addr) bool) iter.Seq[netip.Addr] {
	cidr := identity.ForwarderCIDRs[0]
	if family == identity.IPv6 {
		cidr = identity.ForwarderCIDRs[1]
	}
	return func(yield func(netip.Addr) bool) {
		for _, n := range rand.Perm(1<<(cidr.Addr().BitLen()-cidr.Bits()) - 2) {
			bytes := cidr.Addr().AsSlice()
			bytes[len(bytes)-2] |= byte((n + 1) >> 8)
			bytes[len(bytes)-1] = byte(n + 1)
			if a, _ := netip.AddrFromSlice(bytes); !taken(a) && !yield(a) {
				return
			}
		}
	}
}

// borrowedAddresses yields free addresses of a CIDR that the primary plugin allocates
// from. Peers accept no others from this node. It takes every second one from the top,
// so that [contested] rejects no pod twice.
func borrowedAddresses(pool *addressPool, taken func(netip.Addr) bool) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for a := lb.LastAddress(pool.cidr).Prev(); pool.first.Less(a); a = a.Prev().Prev() {
			if !taken(a) && !yield(a) {
				return
			}
		}
	}
}

// contested has the last time that a pod was rejected for having a forwarder's IP.
type contested map[netip.Addr]time.Time

// contestTime is longer than the kubelet's delay before it creates another sandbox.
const contestTime = 2 * time.Minute

// defend rejects a starting pod that the primary plugin has given a forwarder's IP, so
// that open connections survive. host-local gives its next sandbox the next address.
// If a plugin assigns the same one again, the forwarder has to move.
//
// An assignment counts as a repetition for 2 minutes.
func (c contested) defend(holders []identity.Endpoint, pod identity.Endpoint) error {
	i := slices.IndexFunc(holders, isForwarder)
	if i < 0 || time.Since(c[holders[i].Address]) < contestTime {
		return nil
	}
	c[holders[i].Address] = time.Now()
	return api.Conflict("the primary CNI plugin gave pod %s the IP of a forwarder to an external backend: "+
		"no action is needed, because its next sandbox gets another IP", pod.ID())
}

// evictForwarders removes those that have the addresses of running pods. Their owner
// creates them again.
func evictForwarders(ctx context.Context, r *registry, addresses []netip.Addr) (err error) {
	r.mu.Lock()
	holders := r.addressOwners(addresses)
	r.mu.Unlock()
	for _, ep := range holders {
		_, failed := r.disconnect(ctx, ep.ID(), isForwarder)
		err = errors.Join(err, failed)
	}
	return err
}

// hasPod reports whether one of the endpoints is not a forwarder.
func hasPod(endpoints []identity.Endpoint) bool {
	return slices.ContainsFunc(endpoints, func(ep identity.Endpoint) bool { return !isForwarder(ep) })
}
