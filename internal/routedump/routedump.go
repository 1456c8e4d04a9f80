//go:build linux

// Package routedump reads the kernel's routes for checks that run every few
// seconds. A node has a route for every other node, and netlink.RouteList decodes
// each into several heap objects. This package decodes a few fields in place.
package routedump

import (
	"encoding/binary"
	"errors"
	"iter"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Route is the part of a route that the checks compare.
type Route struct {
	// Dst is invalid for a default route, and Src if there is no preferred source.
	Dst netip.Prefix
	Src netip.Addr
	// Link is the index of the output interface.
	Link, Metric, MTU int
	Protocol          uint8
}

// Main calls visit for each IPv4 and IPv6 route in the main table of the calling
// thread's network namespace. It returns netlink.ErrDumpInterrupted if a
// concurrent change may have left the dump incomplete.
func Main(visit func(Route)) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		err := dump(family, func(message []byte) {
			if len(message) < unix.SizeofRtMsg {
				return
			}
			// A kernel without IPv6 may respond with the routes of all families.
			h := nl.DeserializeRtMsg(message)
			if h.Family == family && h.Table == unix.RT_TABLE_MAIN && h.Flags&unix.RTM_F_CLONED == 0 {
				visit(decode(h, message[unix.SizeofRtMsg:]))
			}
		})
		if err != nil && (family != unix.AF_INET6 || !errors.Is(err, unix.EOPNOTSUPP)) {
			return err
		}
	}
	return nil
}

func decode(header *nl.RtMsg, data []byte) Route {
	r := Route{Protocol: header.Protocol}
	for kind, value := range attributes(data) {
		switch kind {
		case unix.RTA_DST:
			address, _ := netip.AddrFromSlice(value)
			r.Dst = netip.PrefixFrom(address, int(header.Dst_len))
		case unix.RTA_PREFSRC:
			r.Src, _ = netip.AddrFromSlice(value)
		case unix.RTA_OIF:
			r.Link = number(value)
		case unix.RTA_PRIORITY:
			r.Metric = number(value)
		case unix.RTA_METRICS:
			for metric, value := range attributes(value) {
				if metric == unix.RTAX_MTU {
					r.MTU = number(value)
				}
			}
		}
	}
	return r
}

// attributes yields the type and value of each struct rtattr; see rtnetlink(7).
func attributes(data []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for rest := data; len(rest) >= unix.SizeofRtAttr; {
			size := int(binary.NativeEndian.Uint16(rest))
			kind := binary.NativeEndian.Uint16(rest[2:])
			if size < unix.SizeofRtAttr || size > len(rest) ||
				!yield(kind&^unix.NLA_F_NESTED, rest[unix.SizeofRtAttr:size]) {
				return
			}
			rest = rest[min((size+unix.RTA_ALIGNTO-1)&^(unix.RTA_ALIGNTO-1), len(rest)):]
		}
	}
}

func number(value []byte) int {
	if len(value) < 4 {
		return 0
	}
	return int(binary.NativeEndian.Uint32(value))
}
