package datapath

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"

	"causeway/internal/iprange"
)

// Masquerade makes the datapath masquerade pods' TCP connections to external
// hosts, which bypasses netfilter. The firewall of package tunnel must still
// masquerade all other traffic.
//
// That includes source ports below 1024, connections that find no port or table entry, IPv6 on
// an interface with several global addresses, and routes through a tunnel, a VRF, a
// non-Ethernet interface or one with a lower MTU than the pods'. Open connections follow a
// route change within 0.2 s.
type Masquerade struct {
	// Exclude lists the destinations that are left to the host stack.
	Exclude []netip.Prefix
}

// metadataServices always go through the host stack, because firewall rules
// commonly block or redirect pods' access to them.
var metadataServices = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fd00:ec2::/32"),
	netip.MustParsePrefix("fd20:ce::/32"),
}

const masqueradeIsOff = "masquerade.bpf has no effect, so nftables masquerades: "

// configureMasquerade adds the programs' variables.
func (d *Datapath) configureMasquerade(cfg Config, maps *bpfMaps, variables map[string]any) error {
	if cfg.Masquerade == nil || cfg.Chained {
		return nil
	}

	d.masqueradeIPs = maps.MasqueradeIps
	variables["masquerading"] = uint8(1)
	variables["masquerade_pod_mtu"] = uint16(cfg.PodMTU)
	excluded := map[bpfAddressKey]uint8{}
	for _, p := range slices.Concat(metadataServices, cfg.Masquerade.Exclude) {
		excluded[toPrefixKey(p)] = 1
	}

	if err := replaceEntries(maps.Unmasqueraded, excluded); err != nil {
		return fmt.Errorf("write the destinations that are not masqueraded: %w", err)
	}
	return nil
}

// masqueradeOn lets connections leave through the served interfaces, whose
// programs must be attached to translate the replies.
func (d *Datapath) masqueradeOn(links []nodeLink, served []int) error {
	if d.masqueradeIPs == nil {
		return nil
	}

	entries := map[bpfNextHopKey]bpfIpAddr{}
	for _, l := range links {
		a := l.Attrs()
		if !slices.Contains(served, a.Index) || a.MasterIndex != 0 || a.Flags&net.FlagLoopback != 0 {
			continue
		}
		for nextHops, source := range masqueradeSources(l.sources) {
			key := toPrefixKey(nextHops)
			entries[bpfNextHopKey{PrefixLen: key.PrefixLen, Link: uint32(a.Index), Address: key.Address}] = toIP(source)
		}
	}

	var reason *string
	if len(entries) == 0 {
		reason = new("no Ethernet interface outside VRFs has an IPv4 address, or exactly one global IPv6 address")
	}

	d.masqueradeOff.Store(reason)
	if err := replaceEntries(d.masqueradeIPs, entries); err != nil {
		return fmt.Errorf("write the source addresses for masquerading: %w", err)
	}
	return nil
}

// masqueradeSources maps next hops to the source address that netfilter would
// choose among an interface's addresses, which are in the kernel's order. For
// IPv4, that is the first one in the next hop's subnet, or else the first of all.
// A choice among IPv6 addresses (RFC 6724) is left to netfilter.
func masqueradeSources(addresses []netip.Prefix) map[netip.Prefix]netip.Addr {
	sources := map[netip.Prefix]netip.Addr{}
	var v6 []netip.Addr
	for _, p := range addresses {
		if p.Addr().Is6() {
			v6 = append(v6, p.Addr())
			continue
		}
		if len(sources) == 0 {
			sources[netip.PrefixFrom(netip.IPv4Unspecified(), 0)] = p.Addr()
		}
		covers := func(q netip.Prefix) bool { return iprange.Contains(q, p) }
		if first := slices.IndexFunc(addresses, covers); first >= 0 {
			sources[p.Masked()] = addresses[first].Addr()
		}
	}

	if len(v6) == 1 {
		sources[netip.PrefixFrom(netip.IPv6Unspecified(), 0)] = v6[0]
	}
	return sources
}

// replaceEntries sets a map's entries. It adds before it deletes, because
// programs are reading the map.
func replaceEntries[K, V comparable](m *ebpf.Map, want map[K]V) (err error) {
	t := table[K, V]{m: m}
	have := maps.Collect(t.all(&err))
	for key, value := range want {
		if old, ok := have[key]; err == nil && (!ok || old != value) {
			err = t.write(key, value)
		}
	}

	for key := range have {
		if _, ok := want[key]; err == nil && !ok {
			err = t.del(key)
		}
	}
	return err
}
