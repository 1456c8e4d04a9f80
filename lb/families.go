package lb

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// Family is an IP address family. A frontend uses only backends of its own family.
type Family uint8

const (
	IPv4 Family = 4
	IPv6 Family = 6
)

// FamilyOf returns the family of a valid address.
func FamilyOf(a netip.Addr) Family {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

func (f Family) String() string { return fmt.Sprintf("IPv%d", uint8(f)) }

// FamilyPolicy selects single-stack or dual-stack cluster IPs, like
// spec.ipFamilyPolicy of a Kubernetes Service.
type FamilyPolicy string

const (
	SingleStack      FamilyPolicy = "SingleStack"
	PreferDualStack  FamilyPolicy = "PreferDualStack" // both, if the cluster has both
	RequireDualStack FamilyPolicy = "RequireDualStack"
)

// FamilyRequest holds the IP families that a service requests. The zero value
// means SingleStack in the cluster's primary family.
type FamilyRequest struct {
	Policy FamilyPolicy
	// Families lists at most two families, in cluster IP order. The cluster
	// chooses any that are omitted.
	Families []Family
}

// Resolve returns the families of a service's cluster IPs, given the cluster's
// service CIDRs. As in the Kubernetes API server, requested families come
// first, the default is the family of the first CIDR, and a dual-stack policy
// appends the other. It returns a user-facing error if the cluster lacks a
// requested family, or is single-stack when dual-stack is required.
func (r FamilyRequest) Resolve(ranges []netip.Prefix) ([]Family, error) {
	var has []Family
	for _, p := range ranges {
		has = append(has, FamilyOf(p.Addr()))
	}

	if len(has) == 0 {
		return nil, errors.New("the cluster has no service CIDR")
	}

	for _, f := range r.Families {
		if !slices.Contains(has, f) {
			return nil, fmt.Errorf("%s was requested, but the cluster's service CIDRs %s do not include that "+
				"family; add one to cluster.serviceCIDRs, or request %s",
				f, ranges, has[0])
		}
	}

	if r.Policy == RequireDualStack && len(has) < 2 {
		return nil, fmt.Errorf("ipFamilyPolicy RequireDualStack: the cluster has only %s service addresses (%s); "+
			"use PreferDualStack, or add a CIDR of the other family to cluster.serviceCIDRs",
			has[0], ranges[0])
	}

	families := slices.Clone(r.Families)
	if len(families) == 0 {
		families = has[:1:1]
	}

	if r.Policy != PreferDualStack && r.Policy != RequireDualStack {
		return families, nil
	}

	for _, f := range has {
		if !slices.Contains(families, f) {
			families = append(families, f)
		}
	}
	return families, nil
}

// families returns the families of the service's cluster IPs. Backends are
// limited to these, because the pods of a single-stack service may not listen
// on the other family. A service without cluster IPs has both.
func (s *Service) families() []Family {
	if s.Headless || len(s.ClusterIPs) == 0 { // the latter is reachable only at node IPs
		return []Family{IPv4, IPv6}
	}
	var families []Family
	for _, ip := range s.ClusterIPs {
		if f := FamilyOf(ip); !slices.Contains(families, f) {
			families = append(families, f)
		}
	}
	return families
}
