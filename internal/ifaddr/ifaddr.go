// Package ifaddr follows the IPv4 address of a network interface, which DHCP
// may change.
package ifaddr

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"causeway/internal/wait"
)

const pollInterval = 2 * time.Second

// errChanged is the cause of a context from [While].
var errChanged = errors.New("the interface has a new address")

// Of returns an interface's primary IPv4 address.
func Of(name string) (netip.Addr, error) {
	var all []net.Addr
	link, err := net.InterfaceByName(name)
	if err == nil {
		all, err = link.Addrs()
	}
	if err != nil {
		return netip.Addr{}, fmt.Errorf("interface %s: %w", name, err)
	}
	for _, a := range all { // Linux lists secondary addresses last.
		if p, _ := netip.ParsePrefix(a.String()); p.Addr().Is4() && p.Addr().IsGlobalUnicast() {
			return p.Addr(), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("interface %s has no IPv4 address", name)
}

// Owner returns the interface whose primary address is a, or "".
func Owner(a netip.Addr) string {
	links, _ := net.Interfaces()
	for _, link := range links {
		if primary, err := Of(link.Name); err == nil && primary == a {
			return link.Name
		}
	}
	return ""
}

// While returns a context that ends once the interface has
// another address. Having none is no change, since the lease may come back. An
// empty name watches nothing.
func While(ctx context.Context, name string, has netip.Addr) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		for name != "" && wait.Sleep(ctx, pollInterval) {
			if now, err := Of(name); err == nil && now != has {
				cancel(fmt.Errorf("%w: %s has %s instead of %s; exiting for a restart", errChanged, name, now, has))
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// Changed returns the change that ended a context from [While], or else err.
func Changed(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); errors.Is(cause, errChanged) {
		return cause
	}
	return err
}
