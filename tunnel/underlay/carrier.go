package underlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/rtnl"
)

// WatchCarrier flushes unresolved neighbour entries whenever the underlay
// interface regains its carrier, until ctx is canceled. Address resolution
// fails while the interface is down, and the kernel retries only after a
// second. Without the flush, a 100 ms flap would silence the node ten times as
// long, enough for other nodes to mark it dead.
//
// It watches the calling thread's network namespace.
func WatchCarrier(ctx context.Context, node netip.Addr) error {
	link, err := underlayLink(node)
	if err != nil {
		return err
	}
	updates := make(chan netlink.LinkUpdate)
	done := make(chan struct{})
	failed := make(chan error, 1)
	err = netlink.LinkSubscribeWithOptions(updates, done, netlink.LinkSubscribeOptions{ErrorCallback: func(err error) {
		select {
		case failed <- err:
		default:
		}
	}})
	if err != nil {
		return fmt.Errorf("watch interface %s: %w", link.Attrs().Name, err)
	}
	defer func() {
		close(done)
		for range updates { // drain until the subscription ends
		}
	}()
	for {
		select {
		case u, ok := <-updates:
			if !ok {
				return errors.Join(fmt.Errorf("the watch on interface %s ended",
					link.Attrs().Name), pendingError(failed))
			}
			if u.Attrs().Index == link.Attrs().Index && u.Attrs().RawFlags&unix.IFF_LOWER_UP != 0 {
				if err := flushUnresolved(link.Attrs().Index); err != nil {
					return err
				}
			}
		case <-ctx.Done():
			return nil
		}
	}
}

func pendingError(errs <-chan error) error {
	select {
	case err := <-errs:
		return err
	default:
		return nil
	}
}

// flushUnresolved deletes a link's incomplete and failed neighbor entries.
func flushUnresolved(link int) error {
	neighbours, err := rtnl.Dump(func() ([]netlink.Neigh, error) { return netlink.NeighList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("listing neighbours: %w", err)
	}
	for _, n := range neighbours {
		if n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) == 0 {
			continue
		}
		if err := netlink.NeighDel(&n); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete neighbor %s: %w", n.IP, err)
		}
	}
	return nil
}
