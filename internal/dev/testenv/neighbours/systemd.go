package neighbours

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// randomAddress is NET_ADDR_RANDOM, which marks a kernel-assigned MAC address.
const randomAddress = "1"

// Systemd replaces the kernel-assigned MAC address of every new interface in a
// named network namespace, until ctx is canceled. systemd-udevd does this under
// MACAddressPolicy=persistent, which 99-default.link sets
// (src/udev/net/link-config.c, link_generate_new_hw_addr). Systemd returns once
// it is watching, and calls changed with the name of each affected interface.
func Systemd(ctx context.Context, namespace string, changed func(link string)) error {
	ns, err := netns.GetFromName(namespace)
	if err != nil {
		return fmt.Errorf("opening the network namespace %s: %w", namespace, err)
	}
	defer ns.Close()
	news := make(chan netlink.LinkUpdate)
	if err := netlink.LinkSubscribeWithOptions(news, ctx.Done(), netlink.LinkSubscribeOptions{Namespace: &ns}); err != nil {
		return fmt.Errorf("listening for links in %s: %w", namespace, err)
	}
	go func() {
		seen := map[int32]bool{}
		for u := range news {
			if name := u.Attrs().Name; !seen[u.Index] && rename(namespace, name) == nil {
				changed(name)
			}
			seen[u.Index] = true
		}
	}()
	return nil
}

// rename changes an interface's MAC address, unless a program has set it.
func rename(namespace, link string) error {
	// Only sysfs has this, and "ip netns exec" mounts the namespace's own.
	kind, err := exec.Command("ip", "netns", "exec", namespace, "cat", "/sys/class/net/"+link+"/addr_assign_type").Output()
	if err != nil {
		return err
	}
	if strings.TrimSpace(string(kind)) != randomAddress {
		return errors.New("its address stays")
	}
	mac := make(net.HardwareAddr, 6)
	_, _ = rand.Read(mac)
	mac[0] = mac[0]&0xfe | 0x02
	return exec.Command("ip", "-n", namespace, "link", "set", "dev", link, "address", mac.String()).Run()
}
