package testbed

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// check reports the test-bed's missing prerequisites and how to fix them. The
// datapath checks its own, once a cgroup file system is mounted.
func check() error {
	if os.Geteuid() != 0 {
		return errors.New("the test-bed needs root to create network namespaces and load BPF programs: run it with sudo")
	}
	if err := checkFileSystems(); err != nil {
		return err
	}
	return checkBridge()
}

func checkFileSystems() error {
	b, err := os.ReadFile("/proc/filesystems")
	if err != nil {
		return err
	}
	known := strings.Fields(string(b))
	for _, fs := range []struct{ name, option string }{{"bpf", "CONFIG_BPF_SYSCALL"}, {"cgroup2", "CONFIG_CGROUPS and CONFIG_CGROUP_BPF"}} {
		if !slices.Contains(known, fs.name) {
			return fmt.Errorf("this kernel has no %s file system: use a kernel with %s", fs.name, fs.option)
		}
	}
	return nil
}

// checkBridge creates a bridge in a temporary namespace. The datapath checks the
// other interface types.
func checkBridge() error {
	return host.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("creating a network namespace: %w; the kernel needs CONFIG_NET_NS, and a container needs CAP_SYS_ADMIN", err)
		}
		h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return fmt.Errorf("opening netlink: %w", err)
		}
		defer h.Close()
		attrs := netlink.NewLinkAttrs()
		attrs.Name = plan.BridgeName
		if err := h.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
			return fmt.Errorf("making a bridge: %w", missingKind(err, "bridge", "CONFIG_BRIDGE"))
		}
		return nil
	})
}
