// Package peeringtest has the sample cluster that the tests of the peering packages
// share.
package peeringtest

import (
	"net/netip"

	"causeway/identity"
	"causeway/internal/version"
)

func Cluster(name string, id identity.ClusterID) identity.ClusterInfo {
	return identity.ClusterInfo{
		Name: name, ID: id,
		PodCIDRs:     []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(id), 0, 0}), 16)},
		ServiceCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{100, 64, byte(id), 0}), 24)},
		Version:      version.Current(),
	}
}
