// Package settle lets a test wait for what the kernel does after a netlink call
// has returned. A link that was set up drops what is sent until a worker has
// seen its carrier, and an IPv6 address takes no packets until another has given
// it its local route, IFA_F_NODAD or not. Both queue for a lock that all
// namespaces share, so beside other tests a first packet may overtake them.
package settle

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const patience = 30 * time.Second

// Links waits until the links that are up in the calling thread's network
// namespace pass packets, also to their addresses. Both ends of a veth have to
// be up by then.
func Links(t testing.TB) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		err := pending()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Errorf("after %s: %v", patience, err)
			return
		}
	}
}

// pending says what the kernel has not done yet.
func pending() error {
	links, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("listing links: %w", err)
	}
	for _, link := range links {
		l := link.Attrs()
		if l.Flags&net.FlagUp == 0 {
			continue
		}
		// Unknown is the state of devices that have no carrier to tell of.
		if l.OperState != netlink.OperUp && (l.OperState != netlink.OperUnknown || link.Type() == "veth") {
			return fmt.Errorf("link %s is %s", l.Name, l.OperState)
		}
		addresses, err := netlink.AddrList(link, netlink.FAMILY_V6)
		if err != nil {
			return fmt.Errorf("listing the addresses of %s: %w", l.Name, err)
		}
		for _, a := range addresses {
			if a.Flags&unix.IFA_F_NODAD == 0 {
				continue // The kernel's own, which take a second.
			}
			if routes, err := netlink.RouteGet(a.IP); err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
				return fmt.Errorf("address %s of %s is not local", a.IP, l.Name)
			}
		}
	}
	return nil
}
