package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"unsafe"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// From linux/inet_diag.h and linux/sock_diag.h. The netlink library can request
// neither socket storage nor a subset of states.
const (
	diagIDLen      = 48 // struct inet_diag_sockid
	diagMessageLen = 72 // struct inet_diag_msg

	diagRequestStorages = 2  // INET_DIAG_REQ_SK_BPF_STORAGES
	diagRequestMapFD    = 1  // SK_DIAG_BPF_STORAGE_REQ_MAP_FD
	diagInfo            = 2  // INET_DIAG_INFO
	diagStorages        = 20 // INET_DIAG_SK_BPF_STORAGES
	diagStorage         = 1  // SK_DIAG_BPF_STORAGE
	diagStorageValue    = 3  // SK_DIAG_BPF_STORAGE_MAP_VALUE

	// openStates are the TCP states in which an application can be waiting for
	// its peer.
	openStates = 1<<unix.BPF_TCP_SYN_SENT | 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_FIN_WAIT1 |
		1<<unix.BPF_TCP_FIN_WAIT2 | 1<<unix.BPF_TCP_CLOSE_WAIT
	// unfinishedStates adds those in which only the kernel still needs the peer.
	unfinishedStates = openStates | 1<<unix.BPF_TCP_SYN_RECV | 1<<unix.BPF_TCP_LAST_ACK | 1<<unix.BPF_TCP_CLOSING
)

// tcpSocket is a TCP socket as sock_diag(7) describes it.
type tcpSocket struct {
	family        uint8
	id            [diagIDLen]byte
	local, remote netip.AddrPort // never IPv4-mapped
	cookie, inode uint64
	info          unix.TCPInfo
	peer          bpfTcpPeer // zero unless the socket was translated
}

// listTCPSockets visits the open TCP sockets of the calling thread's network
// namespace. peers is the descriptor of the map tcp_peers.
func listTCPSockets(peers int, visit func(*tcpSocket)) error {
	return listTCPSocketsIn(openStates, peers, visit)
}

// listTCPSocketsIn is listTCPSockets for a bit mask of states.
func listTCPSocketsIn(states uint32, peers int, visit func(*tcpSocket)) error {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		req.AddData(diagRequest{family: family, states: states})
		storages := nl.NewRtAttr(diagRequestStorages|unix.NLA_F_NESTED, nil)
		storages.AddRtAttr(diagRequestMapFD, nl.Uint32Attr(uint32(peers)))
		req.AddData(storages)
		err := req.ExecuteIter(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY, func(message []byte) bool {
			if len(message) >= diagMessageLen {
				visit(parseTCPSocket(message))
			}
			return true
		})
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return fmt.Errorf("list TCP sockets, which needs a kernel with CONFIG_INET_TCP_DIAG: %w", err)
		}
	}
	return nil
}

func parseTCPSocket(message []byte) *tcpSocket {
	s := &tcpSocket{
		family: message[0], id: [diagIDLen]byte(message[4:]),
		inode: uint64(binary.NativeEndian.Uint32(message[68:])),
	}
	end := func(port, address []byte) netip.AddrPort {
		a := netip.AddrFrom16([16]byte(address)).Unmap()
		if s.family == unix.AF_INET {
			a = netip.AddrFrom4([4]byte(address))
		}
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
	}
	s.local, s.remote = end(s.id[0:], s.id[4:]), end(s.id[2:], s.id[20:])
	s.cookie = uint64(binary.NativeEndian.Uint32(s.id[44:]))<<32 | uint64(binary.NativeEndian.Uint32(s.id[40:]))
	attributes := message[diagMessageLen:]

	// Kernels differ in the length of tcp_info.
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&s.info)), unsafe.Sizeof(s.info)), netlinkAttribute(attributes, diagInfo))
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&s.peer)), unsafe.Sizeof(s.peer)),
		netlinkAttribute(attributes, diagStorages, diagStorage, diagStorageValue))
	return s
}

// netlinkAttribute returns the value at a path of nested attributes, or nil.
func netlinkAttribute(b []byte, path ...uint16) []byte {
	if len(path) == 0 {
		return b
	}
	attributes, _ := nl.ParseRouteAttr(b)
	for _, a := range attributes {
		if a.Attr.Type&nl.NLA_TYPE_MASK == path[0] {
			return netlinkAttribute(a.Value, path[1:]...)
		}
	}
	return nil
}

// destroy aborts the socket, which must be in the calling thread's network
// namespace. The application gets ECONNABORTED.
func (s tcpSocket) destroy() error {
	req := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
	req.AddData(diagRequest{s.family, openStates, s.id})
	_, err := req.Execute(unix.NETLINK_INET_DIAG, 0)
	return err
}

// diagRequest is a struct inet_diag_req_v2 for TCP.
type diagRequest struct {
	family uint8
	states uint32
	id     [diagIDLen]byte
}

func (diagRequest) Len() int { return 8 + diagIDLen }

func (r diagRequest) Serialize() []byte {
	b := []byte{r.family, unix.IPPROTO_TCP, 1 << (diagInfo - 1), 0}
	return append(binary.NativeEndian.AppendUint32(b, r.states), r.id[:]...)
}
