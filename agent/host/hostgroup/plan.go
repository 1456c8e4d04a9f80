package hostgroup

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"causeway/agent"
	"causeway/clustermesh/peering"
	"causeway/identity"
)

// This file has the rules for a group's settings. It does no I/O.

// A group's IPv4 CIDRs have room for 256 hosts and 1022 Services.
const podBits, serviceBits = 18, 22

// pools has the candidates for a group's IPv4 CIDRs. A network behind the default
// route cannot be detected, so the first are those that company networks rarely
// use: the parts of RFC 6598 that are neither older aliases nor near 100.100.0.0/16,
// where Alibaba Cloud and Tailscale have servers.
var pools = []netip.Prefix{
	netip.MustParsePrefix("100.102.0.0/15"), netip.MustParsePrefix("100.96.0.0/14"),
	netip.MustParsePrefix("10.208.0.0/12"), netip.MustParsePrefix("172.24.0.0/14"),
	netip.MustParsePrefix("198.18.0.0/15"),
}

var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// freeCIDR searches each pool from a position that depends on seed, so that
// groups that join at the same time, or cannot see each other, rarely overlap.
func freeCIDR(bits int, seed uint32, taken []netip.Prefix) (netip.Prefix, error) {
	for _, pool := range pools {
		base := binary.BigEndian.Uint32(pool.Addr().AsSlice())
		count := uint32(1) << (bits - pool.Bits())
		for i := range count {
			start := binary.BigEndian.AppendUint32(nil, base+(seed+i)%count<<(32-bits))
			if p := netip.PrefixFrom(netip.AddrFrom4([4]byte(start)), bits); !slices.ContainsFunc(taken, p.Overlaps) {
				return p, nil
			}
		}
	}
	return netip.Prefix{}, fmt.Errorf("this host's routes and the mesh leave no free /%d in %v: "+
		"set cluster.podCIDRs and cluster.serviceCIDRs in a file for --config", bits, pools)
}

// takenCIDRs returns what a new group must not use.
func takenCIDRs(issuer peering.Issuer, routes []netip.Prefix) []netip.Prefix {
	taken := slices.Clone(routes)
	if slices.ContainsFunc(routes, sharedSpace.Overlaps) {
		// Tailscale routes single addresses, but drops the whole range on other interfaces.
		taken = append(taken, sharedSpace)
	}
	for _, c := range append([]identity.ClusterInfo{issuer.Cluster}, issuer.Peers...) {
		taken = slices.Concat(taken, c.Ranges(), c.DeclaredCIDRs)
	}
	for _, node := range issuer.Nodes {
		taken = append(taken, netip.PrefixFrom(node, node.BitLen()/2).Masked()) // a guess at its network
	}
	return taken
}

// planCIDRs fills in a new group's CIDRs. It is dual stack if the issuer and the
// host have IPv6.
func planCIDRs(c *agent.ClusterConfig, id string, issuer peering.Issuer, routes []netip.Prefix, ipv6 bool) error {
	is6 := func(p netip.Prefix) bool { return p.Addr().Is6() }
	random := sha256.Sum256([]byte(id))
	taken := takenCIDRs(issuer, routes)
	choose := func(bits4, bits6 int, six bool, seed []byte) ([]netip.Prefix, error) {
		v4, err := freeCIDR(bits4, binary.BigEndian.Uint32(seed), slices.Concat(taken, c.PodCIDRs, c.ServiceCIDRs))
		if !six {
			return []netip.Prefix{v4}, err
		}
		// A unique local address (RFC 4193), below the aliases in fdca::/16.
		ula := [16]byte{0xfd, seed[0] & 0x7f, seed[1], seed[2], seed[3], seed[4]}
		return []netip.Prefix{v4, netip.PrefixFrom(netip.AddrFrom16(ula), bits6)}, err
	}
	var err error
	if len(c.PodCIDRs) == 0 {
		c.PodCIDRs, err = choose(podBits, 48, ipv6 && slices.ContainsFunc(issuer.Cluster.Ranges(), is6), random[:])
	}
	if len(c.ServiceCIDRs) == 0 && err == nil {
		c.ServiceCIDRs, err = choose(serviceBits, 112, slices.ContainsFunc(c.PodCIDRs, is6), random[8:])
	}
	return err
}

// hiddenRoute describes a network of this host that lies within one of the CIDRs.
// A wider route is only a way to other networks.
func hiddenRoute(cidrs, routes []netip.Prefix) string {
	for _, cidr := range cidrs {
		for _, route := range routes {
			if cidr.Overlaps(route) && route.Bits() >= min(cidr.Bits(), cidr.Addr().BitLen()/2) {
				return fmt.Sprintf("%s overlaps this host's route to %s", cidr, route)
			}
		}
	}
	return ""
}

// nameOf turns a host name into a DNS label.
func nameOf(hostname string) string {
	short, _, _ := strings.Cut(strings.ToLower(hostname), ".")
	words := strings.FieldsFunc(short, func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') })
	return strings.Join(words, "-")
}

// checkSettings rejects settings that a joined host cannot have.
func checkSettings(c agent.Config) error {
	switch {
	case c.Kubernetes.Enabled() || c.Cluster.Chained:
		return errors.New("a Kubernetes node cannot join a group: use clustermesh install")
	case len(c.KVStore.Endpoints)+len(c.NodeCredentials.Endpoints) > 0 || cmp.Or(c.Socket, c.StateDir, c.BPFFS) != "":
		return errors.New("--config cannot set kvstore, nodeCredentials, socket, stateDir or bpffs: " +
			"set the host up manually instead")
	}
	return nil
}

// firstDifference names a setting that want has, and that have lacks or has with another value.
func firstDifference(want, have map[string]any) string {
	for _, name := range slices.Sorted(maps.Keys(want)) {
		value := want[name]
		if section, nested := value.(map[string]any); nested {
			other, _ := have[name].(map[string]any)
			if inner := firstDifference(section, other); inner != "" {
				return name + "." + inner
			}
		} else if value != nil && value != "" && !reflect.DeepEqual(value, have[name]) {
			return name
		}
	}
	return ""
}
