// Package sysctl reads and writes the network settings of the calling thread's
// namespace.
package sysctl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// Setting is a sysctl, below /proc/sys/net.
type Setting struct{ Path, Value string }

// IsSet reports whether a sysctl has the desired value or does not exist.
func IsSet(s Setting) bool {
	now, err := os.ReadFile("/proc/sys/net/" + s.Path)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && strings.TrimSpace(string(now)) == s.Value)
}

// Forwarding6 enables IPv6 forwarding on all interfaces.
const Forwarding6 = "ipv6/conf/all/forwarding"

// ForwardIPv6 enables IPv6 forwarding. Interfaces with accept_ra=1 would then
// ignore router advertisements and lose their default route, so it first sets
// them to 2.
func ForwardIPv6() error {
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
			if err := Set(path, "2"); err != nil {
				return err
			}
		}
	}
	return Set(Forwarding6, "1")
}

func Set(path, value string) error {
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

// Forwarding4 makes the host route IPv4 on all interfaces.
const Forwarding4 = "ipv4/ip_forward"

func ForwardingOn(link string) Setting { return Setting{"ipv4/conf/" + link + "/forwarding", "1"} }
