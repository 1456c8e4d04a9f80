package settle

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"testing"

	"causeway/internal/dev/testenv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Several at once, so that the kernel's workers have to queue.
func TestAddressIsLocalAfterwards(t *testing.T) {
	testenv.Root(t)
	done := make(chan error)
	const namespaces = 8
	for range namespaces {
		go func() {
			runtime.LockOSThread() // never unlocked: the namespace ends with the thread
			done <- giveAddresses(t)
		}()
	}
	for range namespaces {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func giveAddresses(t *testing.T) error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	DisableDAD(t)
	near := &netlink.Veth{Name: "near", PeerName: "far"}
	far := &netlink.Veth{Name: "far"}
	if err := errors.Join(netlink.LinkAdd(near), netlink.LinkSetUp(near), netlink.LinkSetUp(far)); err != nil {
		return err
	}
	for i := range 20 {
		ip := net.ParseIP(fmt.Sprintf("2001:db8::%d", i+1))
		if err := netlink.AddrAdd(near, &netlink.Addr{IPNet: netlink.NewIPNet(ip), Flags: unix.IFA_F_NODAD}); err != nil {
			return err
		}
		Links(t)
		if routes, err := netlink.RouteGet(ip); err != nil || routes[0].Type != unix.RTN_LOCAL {
			return fmt.Errorf("%s is not local: %v, %v", ip, routes, err)
		}
	}
	return nil
}

// The kernel solicits a neighbor for such a packet only from a link-local address.
func TestSourceOnAnotherInterfaceWorksAfterwards(t *testing.T) {
	testenv.Root(t)
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the namespaces end with the thread
		done <- dialFromLoopback(t)
	}()
	if err := <-done; !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want the neighbor to refuse the connection", err)
	}
}

// dialFromLoopback connects from an address on lo to a closed port of a neighbor.
func dialFromLoopback(t *testing.T) error {
	source := net.ParseIP("fd00::1")
	nearIP := net.ParseIP("2001:db8::1")
	farIP := net.ParseIP("2001:db8::2")
	configure := func(name string, ip net.IP) error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		address := &netlink.Addr{IPNet: &net.IPNet{IP: ip, Mask: net.CIDRMask(64, 128)}, Flags: unix.IFA_F_NODAD}
		return errors.Join(netlink.LinkSetUp(link), netlink.AddrAdd(link, address))
	}
	far, err := netns.New()
	if err != nil {
		return err
	}
	defer far.Close()
	DisableDAD(t)
	near, err := netns.New()
	if err != nil {
		return err
	}
	defer near.Close()
	veth := &netlink.Veth{Name: "near", PeerName: "far", PeerNamespace: netlink.NsFd(far)}
	if err := netlink.LinkAdd(veth); err != nil {
		return err
	}
	// DAD takes 1 s, and neighbor discovery gives up after 0.6 s.
	for name, value := range map[string]string{
		"neigh/near/retrans_time_ms": "200", "conf/near/dad_transmits": "5", "conf/near/router_solicitation_delay": "0",
	} {
		if err := os.WriteFile("/proc/sys/net/ipv6/"+name, []byte(value), 0); err != nil {
			return err
		}
	}
	if err := errors.Join(configure("lo", source), configure("near", nearIP), netns.Set(far)); err != nil {
		return err
	}
	if err := errors.Join(configure("far", farIP), netlink.RouteAdd(&netlink.Route{Gw: nearIP})); err != nil {
		return err
	}
	Links(t)
	if err := netns.Set(near); err != nil {
		return err
	}
	Links(t)
	_, err = net.DialTCP("tcp", &net.TCPAddr{IP: source}, &net.TCPAddr{IP: farIP, Port: 9})
	return err
}
