package datapath

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/mdlayher/arp"
	"github.com/mdlayher/ethernet"
	"github.com/mdlayher/ndp"
	"golang.org/x/sys/unix"
)

// Announcement is an address that this node responds for on one interface.
type Announcement struct {
	Address netip.Addr
	Link    int // interface index
	MAC     [6]byte
}

// Announced returns the announcements in the kernel, including an earlier
// agent's.
func (g *Gateway) Announced() (all []Announcement, err error) {
	for key, value := range g.d.Maps.announced.all(&err) {
		all = append(all, Announcement{Address: key.Address.addr(), Link: int(key.Ifindex), MAC: value.Mac})
	}
	return all, err
}

// Announce makes the BPF programs respond to ARP and NDP for exactly these
// addresses. For IPv6, the interface must also be in the address's
// solicited-node multicast group.
func (g *Gateway) Announce(all []Announcement) error {
	entries := map[bpfAnnouncedKey]bpfAnnounced{}
	for _, a := range all {
		entries[bpfAnnouncedKey{Address: toIP(a.Address), Ifindex: uint32(a.Link)}] = bpfAnnounced{Mac: a.MAC}
	}
	return errors.Join(retain(&g.d.Maps.announced, entries), putAll(&g.d.Maps.announced, entries), g.noteUse())
}

// Advertise sends a gratuitous ARP request or an unsolicited neighbor
// advertisement for each address, so that neighbors update their caches. It acts
// on the calling thread's network namespace.
func (g *Gateway) Advertise(all []Announcement) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("opening a packet socket, which requires CAP_NET_RAW: %w", err)
	}
	// Closing a packet socket waits for an RCU grace period.
	defer func() { go unix.Close(fd) }()
	var errs []error
	for _, a := range all {
		if err := a.send(fd); err != nil {
			errs = append(errs, fmt.Errorf("advertising %s on interface %d: %w", a.Address, a.Link, err))
		}
	}
	return errors.Join(errs...)
}

func (a Announcement) send(fd int) (err error) {
	frame := ethernet.Frame{Source: a.MAC[:], Destination: ethernet.Broadcast, EtherType: ethernet.EtherTypeARP}
	if a.Address.Is4() {
		frame.Payload, err = a.gratuitousARP()
	} else {
		frame.Destination, frame.EtherType = net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}, ethernet.EtherTypeIPv6
		frame.Payload, err = a.unsolicitedNA()
	}
	if err != nil {
		return err
	}
	data, err := frame.MarshalBinary()
	if err != nil {
		return err
	}
	return unix.Sendto(fd, data, 0, &unix.SockaddrLinklayer{Ifindex: a.Link, Protocol: toBE16(uint16(frame.EtherType))})
}

// gratuitousARP returns an ARP announcement (RFC 5227, 2.3).
func (a Announcement) gratuitousARP() ([]byte, error) {
	packet, err := arp.NewPacket(arp.OperationRequest, a.MAC[:], a.Address, make([]byte, len(a.MAC)), a.Address)
	if err != nil {
		return nil, err
	}
	return packet.MarshalBinary()
}

// unsolicitedNA returns an IPv6 packet to all nodes (RFC 4861, 7.2.6).
func (a Announcement) unsolicitedNA() ([]byte, error) {
	const version, hopLimit = 6 << 4, 255
	to := netip.IPv6LinkLocalAllNodes()
	message, err := ndp.MarshalMessageChecksum(&ndp.NeighborAdvertisement{
		Override: true, TargetAddress: a.Address, Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: a.MAC[:]}},
	}, a.Address, to)
	header := []byte{version, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, hopLimit}
	return append(append(append(header, a.Address.AsSlice()...), to.AsSlice()...), message...), err
}
