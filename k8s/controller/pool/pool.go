// Package pool allocates load balancer IPs to Services from configured CIDRs
// and ranges. It does no I/O: a caller puts Services and nodes into an
// [Allocator], and records the results of Flush in the Services' statuses,
// from which a later allocator recovers them.
package pool

import (
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"
)

// Pool is a set of addresses. The zero value is empty.
type Pool struct{ spans []span }

// span is an inclusive range of one IP family.
type span struct {
	first, last netip.Addr
	text        string
}

func (s span) contains(a netip.Addr) bool { return !a.Less(s.first) && !s.last.Less(a) }

func (s span) overlaps(o span) bool { return s.contains(o.first) || o.contains(s.first) }

// unusable holds the addresses that no client can send unicast traffic to.
var unusable = []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/64", "fe80::/10", "ff00::/8"}

// Parse reads entries of the form CIDR, FIRST-LAST or IP. A CIDR excludes its
// network address and, for IPv4, its broadcast address, unless it has at most
// two addresses. Entries must not overlap.
func Parse(entries []string) (Pool, error) {
	var p Pool
	for _, text := range entries {
		s, err := parseSpan(strings.TrimSpace(text))
		if err != nil {
			return Pool{}, fmt.Errorf("address pool %q: %w", text, err)
		}
		for _, cidr := range unusable {
			if prefix := netip.MustParsePrefix(cidr); s.overlaps(span{first: prefix.Addr(), last: lastOf(prefix)}) {
				return Pool{}, fmt.Errorf(
					"address pool %q overlaps the reserved range %s: use unicast addresses on the nodes' network",
					text, cidr)
			}
		}
		if i := slices.IndexFunc(p.spans, s.overlaps); i >= 0 {
			return Pool{}, fmt.Errorf("address pool %q overlaps %q: list each address once", text, p.spans[i].text)
		}
		s.text = text
		p.spans = append(p.spans, s)
	}
	return p, nil
}

var errSyntax = errors.New("expected a CIDR such as 192.0.2.64/27 or a range such as 192.0.2.10-192.0.2.40")

func parseSpan(text string) (span, error) {
	if strings.Contains(text, "/") {
		return parseCIDR(text)
	}
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, err1 := netip.ParseAddr(strings.TrimSpace(from))
	last, err2 := netip.ParseAddr(strings.TrimSpace(to))
	switch {
	case err1 != nil || err2 != nil || first.Zone() != "" || last.Zone() != "":
		return span{}, errSyntax
	case first.Is4() != last.Is4():
		return span{}, errors.New("the range mixes IPv4 and IPv6: give one range per family")
	case last.Less(first):
		return span{}, errors.New("the range ends before it starts: put the lower address first")
	}
	return span{first: first, last: last}, nil
}

func parseCIDR(text string) (span, error) {
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return span{}, errSyntax
	}
	if prefix != prefix.Masked() {
		return span{}, fmt.Errorf("the CIDR has host bits set: use %s or a range", prefix.Masked())
	}
	s := span{first: prefix.Addr(), last: lastOf(prefix)}
	if prefix.Bits() < s.first.BitLen()-1 {
		s.first = s.first.Next() // In IPv6, it is the subnet-router anycast address.
		if s.last.Is4() {
			s.last = s.last.Prev()
		}
	}
	return s, nil
}

func lastOf(prefix netip.Prefix) netip.Addr {
	b := prefix.Addr().AsSlice()
	for bit := prefix.Bits(); bit < len(b)*8; bit++ {
		b[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return last
}

// Empty reports whether the pool has no addresses.
func (p Pool) Empty() bool { return len(p.spans) == 0 }

// Contains reports whether the pool has an address.
func (p Pool) Contains(a netip.Addr) bool {
	return a.Zone() == "" && slices.ContainsFunc(p.spans, func(s span) bool { return s.contains(a) })
}

func (p Pool) String() string {
	var texts []string
	for _, s := range p.spans {
		texts = append(texts, s.text)
	}
	return strings.Join(texts, ", ")
}

// Family is an IP family, spelled as in a Service's spec.ipFamilies.
type Family string

// The IP families.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

func familyOf(a netip.Addr) Family {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

func (p Pool) has(f Family) bool {
	return slices.ContainsFunc(p.spans, func(s span) bool { return familyOf(s.first) == f })
}

// addresses yields the addresses of one family, in the configured order.
func (p Pool) addresses(f Family) iter.Seq[netip.Addr] {
	return func(yield func(netip.Addr) bool) {
		for _, s := range p.spans {
			for a := s.first; familyOf(a) == f && s.contains(a); a = a.Next() {
				if !yield(a) {
					return
				}
			}
		}
	}
}
