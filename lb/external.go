package lb

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/validate"
)

// An external backend is an address outside the pod network. Peers reach it through
// forwarders, which are endpoints on the nodes of its cluster.

// MaxExternalPerNode limits the external backends that one node forwards to.
const MaxExternalPerNode = 60

// ForwarderName returns the name of an external backend's forwarders on all nodes.
func ForwarderName(service Name, target netip.Addr) Name {
	label := strings.ReplaceAll(strings.ReplaceAll(target.StringExpanded(), ".", "-"), ":", "-")
	return Name{service.Namespace, service.Name + "." + label + identity.ForwarderSuffix}
}

// neverForwarded has the CIDRs that no administrator can allow, besides the addresses
// that CheckAddress rejects.
var neverForwarded = []struct {
	kind  string
	cidrs []netip.Prefix
}{
	{"a cloud's metadata service", mustPrefixes("100.100.100.200/32 168.63.129.16/32 192.0.0.192/32 " +
		"fd00:ec2::/32 fd20:ce::/32 fd00:c1::a9fe:a9fe/128 fd00:a9fe:a9fe::/48 fd00:42::42/128")},
	{"an IPv6 form of an IPv4 address", mustPrefixes("::/64 64:ff9b::/32 2001::/32 2002::/16")},
	{"reserved for Causeway", append(mustPrefixes("fdca:5ffc::/30"), identity.ForwarderCIDRs...)},
}

func mustPrefixes(list string) (cidrs []netip.Prefix) {
	for text := range strings.FieldsSeq(list) {
		cidrs = append(cidrs, netip.MustParsePrefix(text))
	}
	return cidrs
}

// CheckExternalAddress rejects an address that can never be an external backend.
func CheckExternalAddress(a netip.Addr) error {
	if err := validate.Address(a); err != nil {
		return err
	}
	for _, never := range neverForwarded {
		if slices.ContainsFunc(never.cidrs, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return fmt.Errorf("address %s is %s", a, never.kind)
		}
	}
	return nil
}

// CheckExternalCIDRs validates the allowed CIDRs of external backends. A wide CIDR
// may contain addresses that [CheckExternalAddress] rejects, but not only those.
func CheckExternalCIDRs(cidrs []netip.Prefix) error {
	for _, p := range cidrs {
		if !p.IsValid() {
			return fmt.Errorf("one of %v is empty: write CIDRs such as 10.0.8.0/24", cidrs)
		}
		if p != p.Masked() {
			return fmt.Errorf("%s has host bits: write %s", p, p.Masked())
		}
		if err := CheckExternalAddress(p.Addr()); err != nil && p.Bits() > 1 && CheckExternalAddress(LastAddress(p)) != nil {
			return fmt.Errorf("%s cannot be allowed: %w", p, err)
		}
	}
	return nil
}

// LastAddress returns the highest address of a valid CIDR.
func LastAddress(p netip.Prefix) netip.Addr {
	bytes := p.Addr().AsSlice()
	for bit := p.Bits(); bit < 8*len(bytes); bit++ {
		bytes[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(bytes)
	return last
}
