package vxlan

import (
	"net"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/tunneltest"
)

func TestEnsureVXLAN(t *testing.T) {
	tunneltest.InNode(t, func() {
		first, err := Ensure(Config{Address: tunneltest.Self})
		must(t, err)
		if first.MTU != 1450 {
			t.Errorf("the MTU is %d, want 1450", first.MTU)
		}
		link, err := netlink.LinkByName(DefaultName)
		must(t, err)
		if device := link.(*netlink.Vxlan); !device.FlowBased || device.Learning || device.Port != DefaultPort ||
			device.Flags&unix.IFF_UP == 0 {
			t.Errorf("the device is %+v", device)
		}

		again, err := Ensure(Config{Address: tunneltest.Self})
		if err != nil || again != first {
			t.Errorf("again it is %+v, %v; want %+v", again, err, first)
		}
		other, err := net.ParseMAC("02:11:22:33:44:55")
		must(t, err)
		must(t, netlink.LinkSetHardwareAddr(link, other)) // as systemd-udevd does to a MAC that the kernel chose
		again, err = Ensure(Config{Address: tunneltest.Self})
		if err != nil || again != first {
			t.Errorf("with another MAC it was %+v, %v; want %+v", again, err, first)
		}
		link, err = netlink.LinkByName(DefaultName)
		if err != nil || link.Attrs().HardwareAddr.String() != first.MAC {
			t.Errorf("its MAC is %s, %v, want %s", link.Attrs().HardwareAddr, err, first.MAC)
		}
		smaller, err := Ensure(Config{Address: tunneltest.Self, MTU: 1400})
		if err != nil || smaller.Index != first.Index || smaller.MTU != 1400 {
			t.Errorf("with another MTU it is %+v, %v; want the same device", smaller, err)
		}
		moved, err := Ensure(Config{Address: tunneltest.Self, Port: 8472})
		if err != nil || moved.Index == first.Index {
			t.Errorf("with another port it is %+v, %v; want another device", moved, err)
		}
	})
}

func TestEnsureVXLANLeavesOthersAlone(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func() error
		want    string
	}{
		"a device of the name": {
			func() error { return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: tunneltest.Attrs(DefaultName)}) },
			"not Causeway's",
		},
		"a VXLAN device at the port": {func() error {
			other := &netlink.Vxlan{LinkAttrs: tunneltest.Attrs("other"), FlowBased: true, Port: DefaultPort}
			if err := netlink.LinkAdd(other); err != nil {
				return err
			}
			return netlink.LinkSetUp(other)
		}, "port 4789"},
		"a socket at the port": {func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			t.Cleanup(func() { unix.Close(fd) })
			return unix.Bind(fd, &unix.SockaddrInet4{Port: DefaultPort})
		}, "port 4789"},
	} {
		t.Run(name, func(t *testing.T) {
			tunneltest.InNode(t, func() {
				must(t, c.prepare())
				if _, err := Ensure(Config{Address: tunneltest.Self}); err == nil ||
					!strings.Contains(err.Error(), c.want) {
					t.Errorf("error is %v, want one about %q", err, c.want)
				}
				if link, err := netlink.LinkByName(DefaultName); err == nil && link.Type() == "vxlan" {
					t.Error("the device was left behind")
				}
			})
		})
	}
}

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}
