package underlay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// InterfaceKinds returns the kind of each interface in the calling thread's
// network namespace, such as "veth", by its name.
func InterfaceKinds() (map[string]string, error) {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("listing devices: %w", err)
	}
	kinds := make(map[string]string, len(links))
	for _, link := range links {
		kinds[link.Attrs().Name] = link.Type()
	}
	return kinds, nil
}

// RemoveRenamed deletes Causeway's devices that do not have the VXLAN device's
// name or the WireGuard devices' prefix. They would keep their UDP ports.
func RemoveRenamed(vxlan, wireGuard string) error {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("listing devices: %w", err)
	}
	for _, link := range links {
		a := link.Attrs()
		if (a.Alias == marks.VXLANAlias && a.Name != vxlan) ||
			(a.Alias == marks.WireGuardAlias && !strings.HasPrefix(a.Name, wireGuard)) {
			if err := netlink.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
				return fmt.Errorf("removing device %s: %w", a.Name, err)
			}
		}
	}
	return nil
}
