package vxlan

import (
	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/upkeep"
)

// sysctlsOf returns the sysctls needed to forward through the device.
func sysctlsOf(cfg Config) []sysctl.Setting {
	// Pods reach destinations outside the mesh through the host stack.
	device := cfg.Name
	forwarding := sysctl.Setting{Path: sysctl.Forwarding4, Value: "1"}
	if cfg.Guarded {
		forwarding = sysctl.ForwardingOn(device)
	}

	return []sysctl.Setting{
		forwarding,
		// Loose mode (RFC 3704, 2.4). Packets from a remote node's host
		// processes arrive through the tunnel, but the route back uses the
		// underlay, so strict mode would drop them. The kernel uses the maximum
		// of this and conf/all, and loose is the highest value.
		{Path: "ipv4/conf/" + device + "/rp_filter", Value: "2"},
		// Keep neighbor discovery out of the tunnel, where it would count as
		// drops. Without an address, the device sends no router solicitations
		// or multicast reports.
		{Path: "ipv6/conf/" + device + "/addr_gen_mode", Value: "1"},
		{Path: "ipv6/conf/" + device + "/autoconf", Value: "0"},
		{Path: "ipv6/conf/" + device + "/accept_ra", Value: "0"},
		{Path: "ipv6/conf/" + device + "/disable_ipv6", Value: "0"},
	}
}

// setSysctls applies the forwarding sysctls before the device is brought up.
// /proc/sys/net reflects the calling thread's network namespace.
func setSysctls(cfg Config) error {
	for _, s := range sysctlsOf(cfg) {
		if err := sysctl.Set(s.Path, s.Value); err != nil {
			return err
		}
	}
	if !cfg.IPv6 {
		return nil
	}
	return sysctl.ForwardIPv6()
}

// restoreSysctls restores the sysctls, which tools such as "sysctl --system"
// overwrite whenever they run.
func restoreSysctls(r *upkeep.Repairs, cfg Config) {
	for _, s := range sysctlsOf(cfg) {
		if !sysctl.IsSet(s) {
			r.Do("sysctl", "sysctl net/"+s.Path, func() error { return sysctl.Set(s.Path, s.Value) })
		}
	}
	if s := (sysctl.Setting{Path: sysctl.Forwarding6, Value: "1"}); cfg.IPv6 && !cfg.Guarded && !sysctl.IsSet(s) {
		r.Do("sysctl", "sysctl net/"+s.Path, sysctl.ForwardIPv6)
	}
}
