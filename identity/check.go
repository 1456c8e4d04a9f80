package identity

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"sync"

	"causeway/internal/validate"
)

// Limits on stored entries.
const (
	MaxPodCIDRs     = 16 // per node and per cluster
	MaxLabels       = 64 // per endpoint
	MaxCapabilities = 64 // per cluster
)

var (
	labelKey = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^([A-Za-z0-9][-A-Za-z0-9.]{0,252}/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$`)
	})
	labelValue = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$`)
	})
	plainString = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[-A-Za-z0-9_.+]{1,64}$`) })
)

// CheckLabels validates an endpoint's labels: there must be 1 to MaxLabels of
// them, with keys and values in Kubernetes syntax. This makes Labels.String
// unambiguous.
func CheckLabels(labels Labels) error {
	if len(labels) == 0 || len(labels) > MaxLabels {
		return fmt.Errorf("%d labels, 1 to %d are allowed", len(labels), MaxLabels)
	}
	for key, value := range labels {
		if !labelKey().MatchString(key) {
			return fmt.Errorf("label key %s does not have the Kubernetes format [PREFIX/]NAME", quote(key))
		}
		if !labelValue().MatchString(value) {
			return fmt.Errorf("label %s has the value %s, which is not a valid Kubernetes label value (at most 63 "+
				"letters, digits, \"-\", \"_\" and \".\")",
				key, quote(value))
		}
	}
	return nil
}

// Prefix length limits. An IPv4 CIDR may be as wide as 10.0.0.0/8, and an IPv6
// CIDR as wide as a provider's allocation. The narrowest IPv6 CIDR has 8
// addresses, half of which are reserved for the node.
const (
	widestIPv4, widestIPv6 = 8, 32
	narrowestIPv6          = 125
)

// checkPrefix rejects a prefix that cannot be a pod or service CIDR.
func checkPrefix(p netip.Prefix) error {
	widest := widestIPv6
	if p.Addr().Is4() {
		widest = widestIPv4
	}
	switch {
	case !p.IsValid():
		return errors.New("prefix is missing")
	case p != p.Masked():
		return fmt.Errorf("prefix %s has host bits, write %s", p, p.Masked())
	case p.Bits() < widest:
		return fmt.Errorf("prefix %s is wider than /%d", p, widest)
	case p.Addr().Is6() && p.Bits() > narrowestIPv6:
		return fmt.Errorf("prefix %s is narrower than /%d", p, narrowestIPv6)
	}
	if err := validate.Address(p.Addr()); err != nil {
		return fmt.Errorf("prefix %s: %w", p, err)
	}
	return nil
}

// checkPodCIDRs requires 1 to MaxPodCIDRs disjoint prefixes.
func checkPodCIDRs(prefixes []netip.Prefix) error {
	if len(prefixes) == 0 || len(prefixes) > MaxPodCIDRs {
		return fmt.Errorf("%d pod CIDRs, 1 to %d are allowed", len(prefixes), MaxPodCIDRs)
	}
	return checkDisjoint(prefixes)
}

// checkClusterCIDRs validates a cluster's pod CIDRs. One that is routed by
// address has none until its first pod appears.
func checkClusterCIDRs(c ClusterInfo) error {
	if !c.ByAddress() {
		if len(c.DeclaredCIDRs) > 0 {
			return errors.New("it declares pod CIDRs, but is not routed by address")
		}
		return checkPodCIDRs(c.PodCIDRs)
	}
	if n := max(len(c.PodCIDRs), len(c.DeclaredCIDRs)); n > MaxPodRanges {
		return fmt.Errorf("%d pod CIDRs, at most %d are allowed", n, MaxPodRanges)
	}
	return cmp.Or(checkDisjoint(c.PodCIDRs), checkDisjoint(c.DeclaredCIDRs))
}

func checkDisjoint(prefixes []netip.Prefix) error {
	for i, p := range prefixes {
		if err := checkPrefix(p); err != nil {
			return fmt.Errorf("pod CIDR: %w", err)
		}
		for _, other := range prefixes[:i] {
			if p.Overlaps(other) {
				return fmt.Errorf("pod CIDRs %s and %s overlap", other, p)
			}
		}
	}
	return nil
}

func checkPlain(what, s string) error {
	if !plainString().MatchString(s) {
		return fmt.Errorf("%s %s is not 1 to 64 of letters, digits, \"-\", \"_\", \".\" and \"+\"", what, quote(s))
	}
	return nil
}

// containsAddr reports whether any of the prefixes contains a.
func containsAddr(prefixes []netip.Prefix, a netip.Addr) bool {
	for _, p := range prefixes {
		if p.Contains(a) {
			return true
		}
	}
	return false
}

// quote quotes s for an error message, truncating it if it is long.
func quote(s string) string {
	if len(s) > 80 {
		s = s[:80] + "…"
	}
	return fmt.Sprintf("%q", s)
}
