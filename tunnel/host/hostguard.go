package host

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"causeway/internal/atomicfile"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/upkeep"
)

// A joined host belongs to other software too, so net.ipv4.ip_forward stays the host's own
// choice. Docker, for one, closes its FORWARD chain only if it finds that setting off.
// Causeway instead enables forwarding on single interfaces, and drops what that would let
// through, apart from its own traffic. IPv6 has only the global setting before Linux 6.17.
//
// The datapath's tc programs do the dropping, because "nft flush ruleset" is common. An nftables
// table has the same rules, for an interface that appears while no agent can attach to it.

const (
	hostGuardTable = "causeway-host"
	// exemptMark follows the recorded setting of an interface that an administrator has
	// exempted from a router's forwarding.
	exemptMark = "!"
)

// HostGuardConfig configures a [HostGuard].
type HostGuardConfig struct {
	// Underlay is the index of the interface with the node's IP.
	Underlay int
	// Internal has the host's addresses that only the mesh and the host itself may use.
	Internal []netip.Prefix
	// Routed has the sources that the administrator routes to pods.
	Routed []netip.Prefix
	// IPv6 is true if pods have IPv6 addresses.
	IPv6 bool
	// File records what Causeway has enabled. Like the sysctls, it must end with a reboot.
	File string
}

// HostGuard keeps a host from routing for other machines because it has joined a mesh.
type HostGuard struct {
	// Enforce, if not nil, passes all interfaces but Causeway's to the datapath, before they forward.
	Enforce func([]GuardedLink) error

	cfg   HostGuardConfig
	netns *namespace.Namespace
	// enabled lists the forwarding sysctls that were off before Causeway set them.
	enabled []enabledSetting
}

// enabledSetting is a forwarding sysctl that Causeway has turned on.
type enabledSetting struct {
	path string
	// exempt is true if an administrator had turned it off on a host that routes.
	exempt bool
}

// NewHostGuard returns a HostGuard for the calling thread's network namespace. Call Ensure
// before [vxlan.Ensure], which enables IPv6 forwarding.
func NewHostGuard(cfg HostGuardConfig) (*HostGuard, error) {
	space, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	return &HostGuard{cfg: cfg, netns: space, enabled: readEnabled(cfg.File)}, nil
}

// Config returns the guard's configuration.
func (g *HostGuard) Config() HostGuardConfig { return g.cfg }

func readEnabled(file string) (all []enabledSetting) {
	text, _ := os.ReadFile(file) // It is missing after a boot.
	for line := range strings.FieldsSeq(string(text)) {
		path, exempt := strings.CutSuffix(line, exemptMark)
		all = append(all, enabledSetting{path: path, exempt: exempt})
	}
	return all
}

func writeEnabled(file string, all []enabledSetting) error {
	var lines []string
	for _, s := range all {
		line := s.path
		if s.exempt {
			line += exemptMark
		}
		lines = append(lines, line)
	}
	return atomicfile.Write(file, []byte(strings.Join(lines, "\n")), 0o600)
}

// saved returns the record of a sysctl, if Causeway has enabled it.
func (g *HostGuard) saved(path string) (_ enabledSetting, found bool) {
	i := slices.IndexFunc(g.enabled, func(s enabledSetting) bool { return s.path == path })
	if i < 0 {
		return enabledSetting{}, false
	}
	return g.enabled[i], true
}

// Close releases the namespace handle. The rules remain.
func (g *HostGuard) Close() error {
	g.netns.Close()
	return nil
}

// Keep is Ensure for [upkeep.Upkeep.Add]. Interfaces come and go, so a change of the rules does not
// count as a repair.
func (g *HostGuard) Keep(r *upkeep.Repairs) error {
	if g.Ensure() != nil {
		r.Do("firewall", "the guard against forwarding for other machines", g.Ensure)
	}
	return nil
}

// Ensure adapts the rules to the host's interfaces, and then enables forwarding.
func (g *HostGuard) Ensure() error {
	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return fmt.Errorf("list the interfaces: %w", err)
	}
	missing, err := g.missingSettings(links)
	if err != nil {
		return err
	}
	if err := g.record(missing, links); err != nil {
		return err
	}

	routing := g.describe(links)
	if g.Enforce != nil {
		if err := g.Enforce(routing.guardedLinks(links)); err != nil {
			return err
		}
	}
	all := routing.chains(g.cfg)
	rules := &Firewall{table: hostGuardTable, chains: all, mark: markOf(all), netns: g.netns}
	if err := rules.ensureRules(); err != nil {
		return err
	}

	for _, s := range missing {
		if s.Path == sysctl.Forwarding6 {
			err = errors.Join(err, sysctl.ForwardIPv6())
		} else if !sysctl.IsSet(s) { // The interface may be gone.
			err = errors.Join(err, sysctl.Set(s.Path, s.Value))
		}
	}
	return err
}

// missingSettings includes every interface with an address, on which replies to pods may arrive.
func (g *HostGuard) missingSettings(links []netlink.Link) (missing []sysctl.Setting, err error) {
	addresses, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return nil, fmt.Errorf("list the host's addresses: %w", err)
	}

	for _, link := range links {
		attrs := link.Attrs()
		hasAddress := slices.ContainsFunc(addresses, func(a netlink.Addr) bool {
			return a.LinkIndex == attrs.Index && !a.IP.IsLoopback()
		})
		if hasAddress || marks.IsOwnLink(attrs.Name) {
			missing = append(missing, sysctl.ForwardingOn(attrs.Name))
		}
	}
	if g.cfg.IPv6 {
		missing = append(missing, sysctl.Setting{Path: sysctl.Forwarding6, Value: "1"})
	}
	return slices.DeleteFunc(missing, sysctl.IsSet), nil
}

// record saves the settings that are about to be enabled, and forgets deleted interfaces.
func (g *HostGuard) record(missing []sysctl.Setting, links []netlink.Link) error {
	settings := []sysctl.Setting{{Path: sysctl.Forwarding6, Value: "1"}}
	for _, link := range links {
		if name := link.Attrs().Name; !marks.IsOwnLink(name) {
			settings = append(settings, sysctl.ForwardingOn(name))
		}
	}

	var enabled []enabledSetting
	hostRoutes := sysctl.IsSet(sysctl.Setting{Path: sysctl.Forwarding4, Value: "1"})
	for _, s := range settings {
		isOff := slices.Contains(missing, s)
		saved, wasEnabled := g.saved(s.Path)
		if !isOff && !wasEnabled {
			continue // It is on by the host's own choice, or is not needed.
		}

		// ip_forward turns on every interface, so one that is off on a router was turned
		// off by an administrator. IPv6 has only the global setting.
		optedOut := isOff && hostRoutes && s.Path != sysctl.Forwarding6
		stillExempt := !isOff && saved.exempt
		enabled = append(enabled, enabledSetting{path: s.Path, exempt: optedOut || stillExempt})
	}

	if slices.Equal(enabled, g.enabled) {
		return nil
	}

	if err := writeEnabled(g.cfg.File, enabled); err != nil {
		return fmt.Errorf("record the host's forwarding settings: %w", err)
	}
	g.enabled = enabled
	return nil
}

func (g *HostGuard) describe(links []netlink.Link) hostRouting {
	_, borrowed6 := g.saved(sysctl.Forwarding6)
	h := hostRouting{routes4: sysctl.IsSet(sysctl.Setting{Path: sysctl.Forwarding4, Value: "1"}), borrowed6: borrowed6}
	for _, link := range links {
		attrs := link.Attrs()
		saved, borrowed := g.saved(sysctl.ForwardingOn(attrs.Name).Path)
		if saved.exempt || (borrowed && !h.routes4) {
			h.borrowed4 = append(h.borrowed4, attrs.Name)
		}

		if link.Type() != "bridge" {
			continue
		}
		h.bridges = append(h.bridges, attrs.Name)
		if attrs.Index != g.cfg.Underlay && !bridgesALAN(link, links) {
			h.guestBridges = append(h.guestBridges, attrs.Name)
		}
	}
	return h
}

// bridgesALAN reports whether a bridge has a port that leads to other machines.
func bridgesALAN(bridge netlink.Link, links []netlink.Link) bool {
	return slices.ContainsFunc(links, func(port netlink.Link) bool {
		isGuest := slices.Contains([]string{"veth", "tuntap", "netkit", "dummy"}, port.Type())
		return port.Attrs().MasterIndex == bridge.Attrs().Index && !isGuest
	})
}

// RemoveHostGuard turns off the forwarding that a [HostGuard] with this file has enabled,
// unless the host has come to route by itself. Call it before [Remove], which deletes the rules.
func RemoveHostGuard(file string) (err error) {
	hostRoutes := sysctl.IsSet(sysctl.Setting{Path: sysctl.Forwarding4, Value: "1"})
	for _, entry := range readEnabled(file) {
		needed := hostRoutes && !entry.exempt
		if entry.path == sysctl.Forwarding6 {
			needed = guestsUseIPv6()
		}

		if off := (sysctl.Setting{Path: entry.path, Value: "0"}); !needed && !sysctl.IsSet(off) {
			err = errors.Join(err, sysctl.Set(off.Path, off.Value))
		}
	}
	return err
}

// guestsUseIPv6 reports whether the host is the IPv6 gateway of containers or VMs. Their
// runtime has found forwarding enabled, and would not enable it again.
func guestsUseIPv6() bool {
	links, _ := rtnl.Dump(netlink.LinkList) // Without evidence, the host is closed again.

	return slices.ContainsFunc(links, func(link netlink.Link) bool {
		if link.Type() != "bridge" || bridgesALAN(link, links) {
			return false
		}

		addresses, _ := netlink.AddrList(link, netlink.FAMILY_V6)
		return slices.ContainsFunc(addresses, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() })
	})
}
