//go:build linux

// Package podend inspects and changes an interface inside a pod's network namespace. It is
// apart from the datapath so that the CNI plugin, which starts for every pod, stays small.
package podend

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/internal/routedump"
)

// Interface describes an interface inside a pod's network namespace.
type Interface struct {
	MAC string
	MTU int // in bytes
	Up  bool
	// Addresses excludes link-local addresses.
	Addresses []netip.Addr
	// Gateways are the next hops of the interface's default routes.
	Gateways []netip.Addr
}

// Look inspects an interface in the network namespace at path. The
// error wraps fs.ErrNotExist if either does not exist.
func Look(path, name string) (Interface, error) {
	pod, link, err := Open(path, name)
	if err != nil {
		return Interface{}, err
	}
	defer pod.Close()
	end := Interface{
		MAC: link.Attrs().HardwareAddr.String(), MTU: link.Attrs().MTU,
		Up: link.Attrs().OperState == netlink.OperUp,
	}
	addresses, err := routedump.Retry(func() ([]netlink.Addr, error) { return pod.AddrList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return Interface{}, fmt.Errorf("listing the addresses of %s in %s: %w", name, path, err)
	}

	for _, a := range addresses {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && !ip.Unmap().IsLinkLocalUnicast() {
			end.Addresses = append(end.Addresses, ip.Unmap())
		}
	}

	routes, err := routedump.Retry(func() ([]netlink.Route, error) { return pod.RouteList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return Interface{}, fmt.Errorf("listing the routes of %s in %s: %w", name, path, err)
	}

	for _, r := range routes {
		if gateway, ok := netip.AddrFromSlice(r.Gw); ok && isDefault(r) {
			end.Gateways = append(end.Gateways, gateway.Unmap())
		}
	}
	return end, nil
}

func isDefault(r netlink.Route) bool {
	if r.Dst == nil {
		return true
	}
	bits, _ := r.Dst.Mask.Size()
	return bits == 0
}

// Delete deletes a veth pair from inside the pod. It fails for other
// interface types, and does nothing if the namespace or interface is missing.
func Delete(path, name string) error {
	pod, link, err := Open(path, name)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer pod.Close()
	if link.Type() != "veth" {
		return fmt.Errorf("%s in %s is a %s and not a veth, so it was not removed",
			name, path, link.Type())
	}
	if err := pod.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("removing %s in %s: %w", name, path, err)
	}
	return nil
}

// Open returns a netlink handle for a network namespace, and an interface
// in it. The caller must close the handle.
func Open(path, name string) (*netlink.Handle, netlink.Link, error) {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, nil, fmt.Errorf("opening the network namespace %s: %w", path, err)
	}
	defer ns.Close()
	pod, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, nil, fmt.Errorf("entering the network namespace %s: %w", path, err)
	}

	link, err := pod.LinkByName(name)
	if err != nil {
		pod.Close()
		if errors.As(err, &netlink.LinkNotFoundError{}) {
			err = os.ErrNotExist
		}
		return nil, nil, fmt.Errorf("finding %s in %s: %w", name, path, err)
	}
	return pod, link, nil
}
