package tunnel

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// setting is a sysctl, below /proc/sys/net.
type setting struct{ path, value string }

// sysctlsOf returns the sysctls needed to forward through the device.
func sysctlsOf(cfg Config) []setting {
	// Pods reach destinations outside the mesh through the host stack.
	device := cfg.Name
	forwarding := setting{forwarding4, "1"}
	if cfg.Guarded {
		forwarding = forwardingOn(device)
	}

	return []setting{
		forwarding,
		// Loose mode (RFC 3704, 2.4). Packets from a remote node's host
		// processes arrive through the tunnel, but the route back uses the
		// underlay, so strict mode would drop them. The kernel uses the maximum
		// of this and conf/all, and loose is the highest value.
		{"ipv4/conf/" + device + "/rp_filter", "2"},
		// Keep neighbor discovery out of the tunnel, where it would count as
		// drops. Without an address, the device sends no router solicitations
		// or multicast reports.
		{"ipv6/conf/" + device + "/addr_gen_mode", "1"},
		{"ipv6/conf/" + device + "/autoconf", "0"},
		{"ipv6/conf/" + device + "/accept_ra", "0"},
		{"ipv6/conf/" + device + "/disable_ipv6", "0"},
	}
}

// setSysctls applies the forwarding sysctls before the device is brought up.
// /proc/sys/net reflects the calling thread's network namespace.
func setSysctls(cfg Config) error {
	for _, s := range sysctlsOf(cfg) {
		if err := setSysctl(s.path, s.value); err != nil {
			return err
		}
	}
	if !cfg.IPv6 {
		return nil
	}
	return forwardIPv6()
}

// restoreSysctls restores the sysctls, which tools such as "sysctl --system"
// overwrite whenever they run.
func restoreSysctls(r *Repairs, cfg Config) {
	for _, s := range sysctlsOf(cfg) {
		if !isSet(s) {
			r.Do("sysctl", "sysctl net/"+s.path, func() error { return setSysctl(s.path, s.value) })
		}
	}
	if s := (setting{forwarding6, "1"}); cfg.IPv6 && !cfg.Guarded && !isSet(s) {
		r.Do("sysctl", "sysctl net/"+s.path, forwardIPv6)
	}
}

// isSet reports whether a sysctl has the desired value or does not exist.
func isSet(s setting) bool {
	now, err := os.ReadFile("/proc/sys/net/" + s.path)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && strings.TrimSpace(string(now)) == s.value)
}

// forwarding6 enables IPv6 forwarding on all interfaces.
const forwarding6 = "ipv6/conf/all/forwarding"

// forwardIPv6 enables IPv6 forwarding. Interfaces with accept_ra=1 would then
// ignore router advertisements and lose their default route, so it first sets
// them to 2.
func forwardIPv6() error {
	const conf = "ipv6/conf/"
	links, err := os.ReadDir("/proc/sys/net/" + conf)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // The kernel has no IPv6.
	}
	if err != nil {
		return fmt.Errorf("listing the sysctls of IPv6: %w", err)
	}
	for _, l := range links {
		path := conf + l.Name() + "/accept_ra"
		if old, err := os.ReadFile("/proc/sys/net/" + path); err == nil && strings.TrimSpace(string(old)) == "1" &&
			l.Name() != "all" {
			if err := setSysctl(path, "2"); err != nil {
				return err
			}
		}
	}
	return setSysctl(forwarding6, "1")
}

func setSysctl(path, value string) error {
	file := "/proc/sys/net/" + path
	old, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && strings.HasPrefix(path, "ipv6/") {
		return nil // The kernel has no IPv6.
	}
	if err == nil && strings.TrimSpace(string(old)) == value {
		return nil // This also works if /proc/sys is read-only.
	}
	if err == nil {
		err = os.WriteFile(file, []byte(value), 0o644)
	}
	if err != nil {
		return fmt.Errorf("setting sysctl net/%s to %s: %w", path, value, err)
	}
	return nil
}
