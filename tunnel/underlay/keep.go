package underlay

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/tunnel/upkeep"
)

// KeepUnderlay returns an [upkeep.Upkeep] check that detects when the node's address
// moves to another interface or the MTU changes. DHCP clients, bonding,
// "netplan apply" and cloud hot-plug all recreate interfaces. While no
// interface has the address, the other checks wait, because the kernel rejects
// routes with a non-local source.
func KeepUnderlay(node netip.Addr, index, mtu int) func(*upkeep.Repairs) error {
	return func(r *upkeep.Repairs) error {
		indexes, err := linksWith(node)
		if err != nil {
			return err
		}
		if len(indexes) == 0 {
			r.Do("address", "the node's address "+node.String(), func() error {
				return fmt.Errorf("no interface has it, so this node is unreachable: " +
					"check \"ip address\" and the node's network configuration")
			})
			return upkeep.ErrDependencyMissing
		}
		if !slices.Contains(indexes, index) {
			return fmt.Errorf("%w: the node's address %s moved to another interface, with index %d instead of %d",
				upkeep.ErrMoved, node, indexes[0], index)
		}
		link, err := netlink.LinkByIndex(index)
		if err != nil {
			return fmt.Errorf("find the interface with the node's address %s: %w", node, err)
		}
		if link.Attrs().MTU != mtu {
			return fmt.Errorf("%w: interface %s with the node's address has MTU %d instead of %d",
				upkeep.ErrMoved, link.Attrs().Name, link.Attrs().MTU, mtu)
		}
		return nil
	}
}

// AwaitAddress waits until an interface has the node's address, or ctx is
// canceled.
func AwaitAddress(ctx context.Context, node netip.Addr) error {
	for {
		if indexes, err := linksWith(node); err != nil || len(indexes) > 0 {
			return err
		}
		select {
		case <-time.After(upkeep.MinCheckInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
