package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/vishvananda/netns"
)

// addrGenNone is the addr_gen_mode that generates no IPv6 addresses.
const addrGenNone = "1"

// setHostSysctls keeps the host side of a veth from getting an IPv6 address,
// through which a pod could reach the node and bypass the pod program. For an
// IPv4-only pod, it disables IPv6 altogether.
func setHostSysctls(cfg PodLinkConfig) error {
	// A joined host forwards only on single interfaces.
	if err := setSysctl("ipv4/conf/"+cfg.HostLink+"/forwarding", "1"); err != nil {
		return err
	}

	link := "ipv6/conf/" + cfg.HostLink + "/"
	if !cfg.hasIPv6() {
		err := setSysctl(link+"disable_ipv6", "1")
		if errors.Is(err, fs.ErrNotExist) {
			return nil // The kernel has no IPv6.
		}
		return err
	}

	return setSysctls([][2]string{
		{link + "addr_gen_mode", addrGenNone},
		{link + "accept_ra", "0"},
		{link + "disable_ipv6", "0"},
	})
}

// setPodSysctls makes the pod's IPv6 address usable immediately, regardless of
// the machine's defaults. It also disables router advertisements, since none
// are sent on the veth.
func setPodSysctls(pod netns.NsHandle, cfg PodLinkConfig) error {
	if !cfg.hasIPv6() {
		return nil
	}
	link := "ipv6/conf/" + cfg.podInterface() + "/"
	return inNamespace(pod, func() error {
		return setSysctls([][2]string{
			{"ipv6/conf/lo/disable_ipv6", "0"},
			{link + "accept_dad", "0"},
			{link + "accept_ra", "0"},
			{link + "disable_ipv6", "0"},
		})
	})
}

// InPod runs do on a thread in the network namespace at path. Goroutines that
// do starts run outside that namespace.
func InPod(path string, do func() error) error {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return fmt.Errorf("opening the network namespace %s: %w", path, err)
	}
	defer ns.Close()
	return inNamespace(ns, do)
}

func setSysctls(all [][2]string) error {
	for _, s := range all {
		if err := setSysctl(s[0], s[1]); err != nil {
			if errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf(
					"the kernel has no IPv6: boot it without ipv6.disable=1, or remove the node's IPv6 pod CIDR: %w",
					err)
			}
			return err
		}
	}
	return nil
}

// setSysctl sets /proc/sys/net/path in the calling thread's network namespace.
func setSysctl(path, value string) error {
	file := "/proc/sys/net/" + path
	old, err := os.ReadFile(file)
	if err == nil && strings.TrimSpace(string(old)) == value {
		return nil // This also succeeds if /proc/sys is read-only.
	}
	if err == nil {
		err = os.WriteFile(file, []byte(value), 0o644)
	}
	if err != nil {
		return fmt.Errorf("setting sysctl net/%s to %s: %w", path, value, err)
	}
	return nil
}
