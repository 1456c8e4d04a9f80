package agent

import (
	"net/netip"

	"causeway/tunnel/underlay"
	"causeway/tunnel/wireguard"
)

// By default, Calico takes a node's IP from the newest interface with a global address, but skips
// names that begin with "cni". An IPv6 tunnel address must be on its WireGuard device, which
// therefore gets such a name. Calico may start after the agent, so this applies beside any plugin.

// wireGuardName returns the devices' prefix in chained mode, given the configured one, the kinds
// of the interfaces by name, and the tunnel address if it is known yet.
func wireGuardName(configured string, links map[string]string, address netip.Addr) string {
	exists := func(prefix string) bool { return links[prefix+"0"] != "" || links[prefix+"1"] != "" }

	// A running device cannot be renamed without dropping traffic, so it stays until a reboot.
	if configured != wireguard.DefaultName || exists(configured) {
		return configured
	}
	if address.Is6() || exists(ciliumDeviceName) {
		return ciliumDeviceName
	}
	return configured
}

// nameWireGuard is wireGuardName for this node's interfaces.
func (c *Config) nameWireGuard(preferred string, address netip.Addr) (string, error) {
	if !c.Cluster.Chained {
		return preferred, nil
	}

	links, err := underlay.InterfaceKinds()
	if err != nil {
		return "", err
	}
	return wireGuardName(preferred, links, address), nil
}
