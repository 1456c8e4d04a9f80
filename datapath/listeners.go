package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"causeway/internal/l4"
)

// diagV6Only is INET_DIAG_SKV6ONLY.
const diagV6Only = 11

// Listeners returns the sorted IPs on which a port is open in the calling thread's
// network namespace. A dual-stack socket has both 0.0.0.0 and ::.
func Listeners(protocol l4.Protocol, port uint16) (bound []netip.Addr, err error) {
	number := byte(unix.IPPROTO_TCP)
	state := unix.BPF_TCP_LISTEN
	if protocol == l4.UDP {
		number = unix.IPPROTO_UDP
		state = unix.BPF_TCP_CLOSE // not connected
	}

	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		req.AddRawData(binary.NativeEndian.AppendUint32([]byte{family, number, 0, 0}, 1<<state))
		req.AddRawData(make([]byte, diagIDLen))
		err := req.ExecuteIter(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY, func(message []byte) bool {
			if len(message) < diagMessageLen {
				return true
			}
			if local := parseTCPSocket(message).local; local.Port() == port {
				bound = append(bound, local.Addr())
				if local.Addr().IsUnspecified() && slices.Equal(netlinkAttribute(message[diagMessageLen:], diagV6Only), []byte{0}) {
					bound = append(bound, netip.IPv4Unspecified())
				}
			}
			return true
		})
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return nil, fmt.Errorf("list sockets, which needs a kernel with CONFIG_INET_%s_DIAG: %w", protocol, err)
		}
	}

	slices.SortFunc(bound, netip.Addr.Compare)
	return slices.Compact(bound), nil
}
