package clustermesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/kvstore"
)

// The pod ranges of a cluster that is routed by address are in its cluster
// entry. Any node appends to them by compare-and-swap, and none removes any.

// withStoredRanges returns the cluster entry value with the pod ranges of the
// stored entry, followed by those of its own that are missing there.
func withStoredRanges(value string, stored identity.ClusterInfo) string {
	own, err := identity.DecodeCluster(identity.ClusterKey, []byte(value))
	if err != nil || !own.ByAddress() || !stored.ByAddress() {
		return value
	}
	ranges := own.PodCIDRs
	own.PodCIDRs = nil
	return string(identity.EncodeCluster(own.WithPodRanges(stored.PodCIDRs).WithPodRanges(ranges)))
}

// ensureRange adds a pod range for ip to the cluster entry, unless it has one.
func (p *Publisher) ensureRange(ctx context.Context, ip netip.Addr) error {
	for !inRanges(p.ranges, ip) {
		held, err := p.Store.Get(ctx, identity.ClusterKey)
		if err != nil {
			return fmt.Errorf("read the cluster's pod CIDRs: %w", err)
		}

		stored, err := identity.DecodeCluster(held.Key, held.Value)
		if err != nil {
			return err
		}

		if !stored.ByAddress() {
			return errors.New(
				"other nodes of the cluster do not have cluster.routeByAddress; use the same setting on all nodes")
		}

		grown, ok := stored.WithPodAddress(ip)
		if !ok {
			return fmt.Errorf(
				"cannot announce a pod CIDR for %s: it is in a service CIDR, or the cluster already has %d pod CIDRs",
				ip, identity.MaxPodRanges)
		}
		if !slices.Equal(grown.PodCIDRs, stored.PodCIDRs) {
			err = p.Store.CompareAndSwap(ctx, held.Key, held.Revision, identity.EncodeCluster(grown))
		}

		if err == nil {
			p.ranges = grown.PodCIDRs
		} else if !errors.Is(err, kvstore.ErrConflict) {
			return fmt.Errorf("announce a pod CIDR for %s: %w", ip, err)
		}
	}
	return nil
}
