package identity

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"causeway/kvstore"
)

// MaxNodeNumber is the highest node number. In a cluster that is routed by
// address, a node has a number instead of pod CIDRs, and its tunnel and
// pod-side addresses derive from that number.
const MaxNodeNumber = 1<<15 - 1

// Family is an IP family.
type Family string

// The IP families, named as in Kubernetes.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// FamilyOf returns the family of an address.
func FamilyOf(a netip.Addr) Family {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

// Numbered reports whether the node has a number instead of pod CIDRs.
func (n *Node) Numbered() bool { return n.Number != 0 }

// HasIPv6 reports whether the node's pods have IPv6 addresses.
func (n *Node) HasIPv6() bool { return slices.ContainsFunc(n.PodSides(), netip.Addr.Is6) }

// Routed returns the prefixes that belong to the node as a whole: its pod CIDRs
// or, if it is numbered, its pod-side addresses.
func (n *Node) Routed() []netip.Prefix {
	if !n.Numbered() {
		return n.PodCIDRs
	}
	var routed []netip.Prefix
	for _, a := range n.PodSides() {
		routed = append(routed, netip.PrefixFrom(a, a.BitLen()))
	}
	return routed
}

// numberedAddress returns an address in the cluster's part of MeshTunnelRanges.
// The lower half has two tunnel addresses per node, and the upper half has the
// pod-side addresses.
func (n *Node) numberedAddress(family Family, podSide bool, slot uint8) netip.Addr {
	if n.ClusterID == 0 {
		return netip.Addr{}
	}
	host := uint32(n.Number)<<1 | uint32(slot)
	if podSide {
		host = 1<<16 | uint32(n.Number)
	}
	if family == IPv4 {
		var a [4]byte
		binary.BigEndian.PutUint32(a[:], 0xfe000000|uint32(n.ClusterID-1)<<17|host)
		return netip.AddrFrom4(a)
	}
	a := MeshTunnelRanges[1].Addr().As16()
	a[5] = byte(n.ClusterID)
	binary.BigEndian.PutUint32(a[12:], host)
	return netip.AddrFrom16(a)
}

// checkNumbered validates the fields that replace a node's pod CIDRs.
func checkNumbered(n Node) error {
	switch {
	case n.Number > MaxNodeNumber:
		return fmt.Errorf("node number %d is not between 1 and %d", n.Number, MaxNodeNumber)
	case len(n.PodCIDRs) > 0:
		return errors.New("it has both a node number and pod CIDRs")
	}
	for _, valid := range [][]Family{{IPv4}, {IPv6}, {IPv4, IPv6}, {IPv6, IPv4}} {
		if slices.Equal(n.Families, valid) {
			return nil
		}
	}
	return errors.New("families must list IPv4, IPv6 or both")
}

// NumberOwner is the value at NumberKey: the node that has reserved a number.
type NumberOwner struct {
	Node     string `json:"node"`
	Instance string `json:"instance"`
}

// NumbersPrefix returns the key prefix for a cluster's node numbers.
func NumbersPrefix(cluster string) string { return kvstore.Prefix + "numbers/" + cluster + "/" }

// NumberKey returns the key that reserves a node number.
func NumberKey(cluster string, number uint16) string {
	return NumbersPrefix(cluster) + strconv.Itoa(int(number))
}

// EncodeNumber returns the stored form of o, for NumberKey.
func EncodeNumber(o NumberOwner) []byte { return encode(o) }
