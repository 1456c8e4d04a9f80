package vxlan

import (
	"fmt"

	"github.com/vishvananda/netlink"

	"causeway/internal/helmvalues"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/rtnl"
)

// ChangePortAdvice tells users how to resolve a conflict over the VXLAN port.
func ChangePortAdvice() string {
	return fmt.Sprintf("set node.vxlanPort to a free port (on Kubernetes: %v)", helmvalues.Option("vxlan-port", ""))
}

// ForeignVXLANPorts returns the UDP ports of other programs' VXLAN devices, by
// device name. It includes devices that are down, as one is whose port is taken.
func ForeignVXLANPorts() (map[string]uint16, error) {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list VXLAN devices: %w", err)
	}
	ports := map[string]uint16{}
	for _, link := range links {
		if vxlan, ok := link.(*netlink.Vxlan); ok && vxlan.Alias != marks.VXLANAlias && vxlan.Name != DefaultName {
			ports[vxlan.Name] = uint16(vxlan.Port)
		}
	}
	return ports, nil
}

// RemoveVXLAN deletes Causeway's VXLAN device, if any, which frees its port.
func RemoveVXLAN() error {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list VXLAN devices: %w", err)
	}
	for _, link := range links {
		if link.Attrs().Alias != marks.VXLANAlias {
			continue
		}
		if err := netlink.LinkDel(link); err != nil {
			return fmt.Errorf("delete device %s: %w", link.Attrs().Name, err)
		}
	}
	return nil
}
