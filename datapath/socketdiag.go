package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// findUDPSockets looks up the wanted sockets, by cookie, in the network
// namespaces of the processes.
func findUDPSockets(processes []int, wanted map[uint64]LostSocket) (map[uint64]foundSocket, error) {
	found := map[uint64]foundSocket{}
	visited := map[uint64]bool{}
	for _, process := range processes {
		var st syscall.Stat_t
		if syscall.Stat(netnsOf(process), &st) != nil || visited[st.Ino] {
			continue
		}

		visited[st.Ino] = true
		err := inNamespaceOf(process, func() error {
			for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
				sockets, err := netlink.SocketDiagUDP(family)
				if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
					return fmt.Errorf("listing UDP sockets; the kernel needs CONFIG_INET_UDP_DIAG for that: %w", err)
				}
				for _, s := range sockets {
					cookie := uint64(s.ID.Cookie[1])<<32 | uint64(s.ID.Cookie[0])
					if _, ok := wanted[cookie]; ok {
						found[cookie] = foundSocket{s, process}
					}
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

func netnsOf(process int) string { return fmt.Sprintf("/proc/%d/ns/net", process) }

// inNamespaceOf runs do in a process's network namespace, unless the process
// has exited.
func inNamespaceOf(process int, do func() error) error {
	ns, err := netns.GetFromPath(netnsOf(process))
	if err != nil {
		return nil
	}
	defer ns.Close()
	return inNamespace(ns, do)
}

// foundSocket is a UDP socket, with any process in its network namespace.
type foundSocket struct {
	*netlink.Socket
	process int
}

// destroy disconnects the socket. A pending or later call on it fails with
// ECONNABORTED.
func (s foundSocket) destroy() error {
	return inNamespaceOf(s.process, func() error {
		req := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
		req.AddData(s)
		if _, err := req.Execute(unix.NETLINK_INET_DIAG, 0); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("close it; the kernel needs CONFIG_INET_DIAG_DESTROY for that: %w",
				err)
		}
		return nil
	})
}

// Len and Serialize encode the struct inet_diag_req_v2 that identifies the
// socket in a request.
func (foundSocket) Len() int { return 56 }

func (s foundSocket) Serialize() []byte {
	var addresses [32]byte
	if s.Family == unix.AF_INET {
		copy(addresses[:16], s.ID.Source.To4())
		copy(addresses[16:], s.ID.Destination.To4())
	} else {
		copy(addresses[:16], s.ID.Source.To16())
		copy(addresses[16:], s.ID.Destination.To16())
	}

	b := []byte{s.Family, unix.IPPROTO_UDP, 0, 0}
	b = binary.NativeEndian.AppendUint32(b, 0xffffffff) // in any state
	b = binary.BigEndian.AppendUint16(b, s.ID.SourcePort)
	b = binary.BigEndian.AppendUint16(b, s.ID.DestinationPort)
	b = append(b, addresses[:]...)
	for _, word := range []uint32{s.ID.Interface, s.ID.Cookie[0], s.ID.Cookie[1]} {
		b = binary.NativeEndian.AppendUint32(b, word)
	}
	return b
}
