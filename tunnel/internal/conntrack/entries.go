// Package conntrack reads netfilter's connection table, and finds the pods that use
// more than their share of it. It streams the entries, because a list of them
// could exceed the agent's memory.
package conntrack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// From linux/netfilter/nf_conntrack_common.h and nf_conntrack_tcp.h.
const (
	statusReplied                     = 1 << 1
	statusAssured, statusSNAT         = 1 << 2, 1 << 4
	tcpSynSent, tcpTimeWait, tcpClose = 1, 7, 8
)

// A Destination has its own range of masquerade ports.
type Destination struct {
	Protocol uint8
	Address  netip.AddrPort
}

// Entry is a connection as its client sees it.
type Entry struct {
	Source netip.Addr
	To     Destination
	// Responder is the IP of To after any DNAT.
	Responder netip.Addr

	status, timeout uint32 // The timeout is the remaining one, in seconds.
	tcpState        uint8
}

// Replied reports whether the destination has sent a packet.
func (e Entry) Replied() bool { return e.status&statusReplied != 0 }

// Masqueraded reports whether the entry takes one of the node's ports.
func (e Entry) Masqueraded() bool { return e.status&statusSNAT != 0 && e.To.Address.Port() != 0 }

// Timeouts are the kernel's settings, in seconds. They reveal an entry's age.
type Timeouts struct{ SynSent, UDP int }

// responseTime is how long a client may still be waiting for a response, in seconds.
const responseTime = 5

// Finished reports whether an entry only waits for its timeout: it is closed, or
// never became a stream and has been silent for a while.
func (t Timeouts) Finished(e Entry) bool {
	switch e.To.Protocol {
	case unix.IPPROTO_TCP:
		return e.tcpState == tcpTimeWait || e.tcpState == tcpClose ||
			(e.tcpState == tcpSynSent && int(e.timeout) < t.SynSent-responseTime)
	case unix.IPPROTO_UDP:
		return e.status&statusAssured == 0 && int(e.timeout) < t.UDP-responseTime
	}
	return false
}

// Walk visits the entries of the calling thread's network namespace, and deletes
// those for which visit returns true.
func Walk(visit func(Entry) (remove bool)) error {
	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return fmt.Errorf("open a netlink socket: %w", err)
	}
	defer unix.Close(socket)
	var failed error
	dump := request(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP, unix.AF_UNSPEC)
	err = dump.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
		if len(message) < nl.SizeofNfgenmsg {
			return true
		}
		// A deletion without a tuple would flush the table.
		if e := parse(message[nl.SizeofNfgenmsg:]); e.Source.IsValid() && visit(e) {
			// The response is not read: the entry may have expired meanwhile.
			_, failed = unix.Write(socket, deletion(message))
		}
		return failed == nil
	})
	if errors.Is(err, nl.ErrDumpInterrupted) {
		err = nil // The counts are estimates anyway.
	}
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("read the conntrack table: %w", err)
	}
	return nil
}

func request(kind, flags int, family uint8) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|kind, flags)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: family})
	return r
}

// deletion returns the request that deletes a dumped entry, by its tuple and ID.
func deletion(message []byte) []byte {
	r := request(nl.IPCTNL_MSG_CT_DELETE, 0, message[0])
	r.AddRawData(message[nl.SizeofNfgenmsg:])
	return r.Serialize()
}

func parse(data []byte) (e Entry) {
	for kind, value := range attributes(data) {
		switch kind {
		case nl.CTA_TUPLE_ORIG:
			var to netip.Addr
			for kind, ip := range attributes(find(value, nl.CTA_TUPLE_IP)) {
				switch kind {
				case nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC:
					e.Source, _ = netip.AddrFromSlice(ip)
				case nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST:
					to, _ = netip.AddrFromSlice(ip)
				}
			}
			l4 := find(value, nl.CTA_TUPLE_PROTO)
			e.To.Protocol = uint8(number(find(l4, nl.CTA_PROTO_NUM)))
			e.To.Address = netip.AddrPortFrom(to, uint16(number(find(l4, nl.CTA_PROTO_DST_PORT))))
		case nl.CTA_TUPLE_REPLY:
			for kind, ip := range attributes(find(value, nl.CTA_TUPLE_IP)) {
				if kind == nl.CTA_IP_V4_SRC || kind == nl.CTA_IP_V6_SRC {
					e.Responder, _ = netip.AddrFromSlice(ip)
				}
			}
		case nl.CTA_STATUS:
			e.status = number(value)
		case nl.CTA_TIMEOUT:
			e.timeout = number(value)
		case nl.CTA_PROTOINFO:
			e.tcpState = uint8(number(find(find(value, nl.CTA_PROTOINFO_TCP), nl.CTA_PROTOINFO_TCP_STATE)))
		}
	}
	return e
}

// attributes yields netlink attributes. The libraries allocate for each one.
func attributes(data []byte) iter.Seq2[uint16, []byte] {
	return func(yield func(uint16, []byte) bool) {
		for len(data) >= unix.SizeofNlAttr {
			size := int(binary.NativeEndian.Uint16(data))
			kind := binary.NativeEndian.Uint16(data[2:])
			if size < unix.SizeofNlAttr || size > len(data) ||
				!yield(kind&nl.NLA_TYPE_MASK, data[unix.SizeofNlAttr:size]) {
				return
			}
			data = data[min((size+3)&^3, len(data)):]
		}
	}
}

func find(data []byte, want uint16) []byte {
	for kind, value := range attributes(data) {
		if kind == want {
			return value
		}
	}
	return nil
}

// number decodes a big-endian integer of up to four bytes.
func number(data []byte) (n uint32) {
	for _, b := range data {
		n = n<<8 | uint32(b)
	}
	return n
}
