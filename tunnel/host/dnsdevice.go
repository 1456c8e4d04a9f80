package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// DNSDevice has the addresses of a host's DNS server, and carries no packets.
// systemd-resolved routes domains by interface, and uses only one that is up, has
// an address of global scope, and is not the loopback interface.
const DNSDevice = "causeway-dns"

// It is a veth, because kernels may lack dummy interfaces.
const dnsPeer, dnsAlias = DNSDevice + "1", "causeway dns"

// EnsureDNSDevice creates or repairs DNSDevice, and reports whether it had to.
func EnsureDNSDevice(addresses []netip.Addr) (changed bool, err error) {
	var link netlink.Link
	for _, name := range []string{dnsPeer, DNSDevice} {
		link, err = netlink.LinkByName(name)
		if errors.As(err, new(netlink.LinkNotFoundError)) {
			attrs := netlink.NewLinkAttrs()
			attrs.Name = name
			link = &netlink.Veth{LinkAttrs: attrs, PeerName: DNSDevice}
			err = netlink.LinkAdd(link)
		}
		if err == nil && link.Attrs().Flags&net.FlagUp == 0 {
			changed, err = true, errors.Join(netlink.LinkSetAlias(link, dnsAlias), netlink.LinkSetUp(link))
		}
		if err != nil {
			return changed, fmt.Errorf("setting up the interface %s: %w", name, err)
		}
	}
	for _, a := range addresses {
		address := &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
		if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: address, Flags: unix.IFA_F_NODAD}); err == nil {
			changed = true
		} else if !errors.Is(err, unix.EEXIST) {
			return changed, fmt.Errorf("adding %s to the interface %s: %w", a, DNSDevice, err)
		}
	}
	return changed, nil
}

// RemoveDNSDevice removes DNSDevice, if it exists.
func RemoveDNSDevice() error {
	link, err := netlink.LinkByName(DNSDevice)
	if err == nil {
		err = netlink.LinkDel(link)
	}
	if err != nil && !errors.As(err, new(netlink.LinkNotFoundError)) {
		return fmt.Errorf("removing the interface %s: %w", DNSDevice, err)
	}
	return nil
}
