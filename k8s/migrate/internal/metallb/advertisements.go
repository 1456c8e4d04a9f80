package metallb

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"

	"causeway/k8s/precheck"
)

const loadBalancerIP = "LoadBalancerIP"

// checkRoute reports what MetalLB cannot advertise, and whether anything remains.
func (b bgp) checkRoute(r route) bool {
	switch {
	case r.Selector == nil && (r.Type == "Service" || r.Type == "CiliumPodIPPool"):
		return false // It selects nothing.
	case r.Type != "Service":
		b.report(r.of, precheck.Blocked, "MetalLB cannot advertise the type %s. Nodes need no routes to each other's "+
			"pods, so remove it unless other hosts use those routes", r.Type)
		return false
	}
	if slices.Contains(r.Service.Addresses, "ClusterIP") {
		b.report(r.of, precheck.Blocked, "MetalLB cannot advertise a ClusterIP: use LoadBalancer Services")
	}
	if slices.Contains(r.Service.Addresses, "ExternalIP") {
		b.reportExternalIPs(r.of, r.Selector)
	}
	return slices.Contains(r.Service.Addresses, loadBalancerIP) && b.mayAssign(r.afi)
}

func (b bgp) mayAssign(afi string) bool {
	return b.ranges == nil || slices.ContainsFunc(b.ranges, func(r addressRange) bool { return afiOf(r.first) == afi })
}

// addAdvertisements merges the routes for the same Services and prefixes as Cilium
// does. MetalLB would reject their different preferences.
func (b bgp) addAdvertisements(s session, peers []string) {
	type merged struct {
		spec              fields
		afis, communities []string
		preference        uint32
	}
	var all []merged
	afis := []string{s.afi()}
	for _, r := range s.routes {
		spec := fields{
			"peers": peers, "serviceSelectors": b.serviceSelectors(r.of, r.Selector),
			"aggregationLength":   b.aggregation(r, "ipv4", r.Service.AggregationLengthIPv4),
			"aggregationLengthV6": b.aggregation(r, "ipv6", r.Service.AggregationLengthIPv6),
		}
		i := slices.IndexFunc(all, func(m merged) bool { return reflect.DeepEqual(m.spec, spec) })
		if i < 0 {
			i = len(all)
			all = append(all, merged{spec: spec})
		}
		m := &all[i]
		m.afis, afis = append(m.afis, r.afi), append(afis, r.afi)
		m.communities = append(m.communities, b.communities(r)...)
		m.preference = max(m.preference, r.Attributes.LocalPreference)
	}
	for i, m := range all {
		if slices.ContainsFunc(afis, func(afi string) bool { return b.mayAssign(afi) && !slices.Contains(m.afis, afi) }) {
			b.report(s.of, precheck.Exposed, "Peer %s would get both IP families of an advertisement that is for one: "+
				"limit the BGPAdvertisement with ipAddressPools", s.peer.Name)
		}
		slices.Sort(m.communities)
		m.spec["communities"] = slices.Compact(m.communities)
		if s.local.LocalASN == s.peer.PeerASN || len(peers) > 1 { // eBGP has no local preference.
			m.spec["localPref"] = m.preference
		}
		b.emit("v1beta1", "BGPAdvertisement", fmt.Sprint(peers[0], "-", i+1), m.spec)
	}
}

// aggregation returns a prefix length that MetalLB accepts, or 0 for host routes.
func (b bgp) aggregation(r route, afi string, length *int) int {
	if length == nil {
		return 0
	}
	smaller := func(a addressRange) bool {
		return afiOf(a.first) == afi && (!a.cidr.IsValid() || a.cidr.Bits() > *length)
	}
	if isEmpty(r.Selector) && *length > 0 && !slices.ContainsFunc(b.ranges, smaller) {
		b.report(r.of, precheck.Differs, "MetalLB also aggregates the IPs of Services with externalTrafficPolicy: Local")
		return *length
	}
	b.report(r.of, precheck.Differs, "MetalLB aggregates only without a selector and within a pool's CIDRs, so it "+
		"advertises host routes instead of /%d", *length)
	return 0
}

// wellKnown has IANA's numbers for the names that Cilium accepts.
var wellKnown = map[string]string{
	"internet": "0:0", "planned-shut": "65535:0", "accept-own": "65535:1", "route-filter-translated-v4": "65535:2",
	"route-filter-v4": "65535:3", "route-filter-translated-v6": "65535:4", "route-filter-v6": "65535:5",
	"llgr-stale": "65535:6", "no-llgr": "65535:7", "blackhole": "65535:666", "no-export": "65535:65281",
	"no-advertise": "65535:65282", "no-export-subconfed": "65535:65283", "no-peer": "65535:65284",
}

func (b bgp) communities(r route) (all []string) {
	c := r.Attributes.Communities
	for _, text := range c.Standard {
		if n, err := strconv.ParseUint(text, 10, 32); err == nil {
			text = fmt.Sprintf("%d:%d", n>>16, n&0xffff)
		}
		all = append(all, text)
	}
	for _, name := range c.WellKnown {
		all = append(all, wellKnown[name])
		if wellKnown[name] == "" {
			b.report(r.of, "", "%.40q is not a well-known community", name)
		}
	}
	for _, text := range c.Large {
		all = append(all, "large:"+text)
	}
	return all
}
