// Package settle lets tests wait for kernel work that continues after a netlink
// call returns. An interface that was just brought up drops packets until a
// kernel worker sees its carrier. An IPv6 address receives none until another
// worker adds its local route, even with IFA_F_NODAD. Both wait for a lock
// shared by all namespaces, so the first packet can race with them when tests
// run in parallel.
//
// An interface's link-local address is also tentative for about 2 s, during
// duplicate address detection (DAD). Until then the kernel sends no neighbor
// solicitation for a packet that is forwarded, or whose source is on another
// interface. It counts the attempts nevertheless, so a connection is delayed by
// 2 s, and fails with "no route to host" if DAD outlasts the third attempt.
package settle

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const patience = 30 * time.Second

// DisableDAD turns off duplicate address detection for interfaces that are later
// added to the calling thread's network namespace, so that Links need not wait
// for it.
func DisableDAD(t testing.TB) {
	t.Helper()
	err := os.WriteFile("/proc/sys/net/ipv6/conf/default/accept_dad", []byte("0"), 0)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // The kernel may lack IPv6.
		t.Errorf("disabling duplicate address detection: %v", err)
	}
}

// Links waits until all interfaces that are up in the calling thread's network
// namespace, and their addresses, can carry traffic. Both ends of each veth
// must already be up. Call it again after setting an interface down and up.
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

// pending returns an error for the first interface or address that is not ready.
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
		// Unknown is the state of devices that do not report a carrier.
		if l.OperState != netlink.OperUp && (l.OperState != netlink.OperUnknown || link.Type() == "veth") {
			// The worker may delay a carrier event by a second. Recent kernels process
			// it at once when that one interface is queried.
			_, _ = netlink.LinkByIndex(l.Index)
			return fmt.Errorf("link %s is %s", l.Name, l.OperState)
		}
		addresses, err := netlink.AddrList(link, netlink.FAMILY_V6)
		if err != nil {
			return fmt.Errorf("listing the addresses of %s: %w", l.Name, err)
		}
		for _, a := range addresses {
			if a.Flags&unix.IFA_F_TENTATIVE != 0 {
				return fmt.Errorf("address %s of %s is tentative", a.IP, l.Name)
			}
			if a.Flags&unix.IFA_F_NODAD == 0 {
				continue // It got its local route when it ceased to be tentative.
			}
			if routes, err := netlink.RouteGet(a.IP); err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
				return fmt.Errorf("address %s of %s is not local", a.IP, l.Name)
			}
		}
	}
	return nil
}
