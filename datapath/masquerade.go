package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"
)

// Masquerade makes the datapath masquerade pods' TCP connections that leave
// through the underlay interface, which bypasses netfilter. The firewall of
// package tunnel must still masquerade all other traffic.
type Masquerade struct {
	// Exclude lists the destinations that are left to the host stack.
	Exclude []netip.Prefix
}

// masqueradeMaps are shrunk while the feature is off.
var masqueradeMaps = []string{bpfMapMasquerades, bpfMapMasqueradeQueue}

// metadataServices always go through the host stack, because firewall rules
// commonly block or redirect pods' access to them.
var metadataServices = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fd00:ec2::/32"),
	netip.MustParsePrefix("fd20:ce::/32"),
}

// firstNodePort starts Kubernetes' default range. Netfilter masquerades to the
// ports above that range.
const firstNodePort = 30000

// masqueradePorts returns the part of the free ports that nothing else uses on
// the node's IP. Its count is 0 if that part is too small.
func masqueradePorts(free portRange) portRange {
	count := min(int(free.first)+int(free.count), firstNodePort) - int(free.first)
	if free.overlap || count < minNATPorts {
		return portRange{}
	}
	return portRange{first: free.first, count: uint16(count)}
}

func shrinkMasqueradeMaps(spec *ebpf.CollectionSpec) {
	for _, name := range masqueradeMaps {
		spec.Maps[name].MaxEntries = 1
	}
}

// configureMasquerade adds the programs' variables. On a node that cannot
// masquerade in BPF it leaves the feature off, and records the reason.
func (d *Datapath) configureMasquerade(cfg Config, maps *bpfMaps, free portRange, variables map[string]any) error {
	if cfg.Masquerade == nil || cfg.Chained {
		return nil
	}
	links, err := listNodeLinks()
	if err != nil {
		return err
	}
	ports := masqueradePorts(free)
	i := slices.IndexFunc(links, func(l nodeLink) bool { return l.Attrs().Index == cfg.UnderlayIndex })
	switch {
	case i < 0 || linkHeaders[links[i].Attrs().EncapType] != ethernetHeader || links[i].Attrs().MasterIndex != 0 ||
		links[i].Attrs().Name == "lo":
		d.masqueradeOff = "the node's IP is not on an Ethernet interface outside VRFs"
		return nil
	case ports.count == 0:
		d.masqueradeOff = fmt.Sprintf("it needs the ports below the sysctl net.ipv4.ip_local_port_range, "+
			"which must start at %d or higher", firstUserPort+minNATPorts)
		return nil
	}
	for _, p := range links[i].addresses {
		switch a := p.Addr(); {
		case a != cfg.NodeAddress.Unmap() && a != cfg.NodeOther.Unmap():
		case a.Is4():
			variables["masquerade_source4"] = a.As16()
		default:
			variables["masquerade_source6"] = a.As16()
		}
	}
	variables["masquerade_first_port"], variables["masquerade_ports"] = ports.first, ports.count
	variables["masquerade_pod_mtu"] = uint16(cfg.PodMTU)
	if err := setUnmasqueraded(maps.Unmasqueraded, slices.Concat(metadataServices, cfg.Masquerade.Exclude)); err != nil {
		return fmt.Errorf("write the destinations that are not masqueraded: %w", err)
	}
	return nil
}

// setUnmasqueraded replaces the map's entries. It adds before it deletes,
// because the previous agent's programs are still running.
func setUnmasqueraded(m *ebpf.Map, prefixes []netip.Prefix) error {
	keep := map[bpfAddressKey]bool{}
	for _, p := range prefixes {
		key := toPrefixKey(p)
		keep[key] = true
		if err := m.Put(key, uint8(1)); err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	var err error
	var stale []bpfAddressKey
	t := table[bpfAddressKey, uint8]{m: m}
	for key := range t.all(&err) {
		if !keep[key] {
			stale = append(stale, key)
		}
	}
	for _, key := range stale {
		err = errors.Join(err, t.del(key))
	}
	return err
}
