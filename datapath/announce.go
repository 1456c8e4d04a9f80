package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/cilium/ebpf"
	"github.com/mdlayher/arp"
	"github.com/mdlayher/ethernet"
	"github.com/mdlayher/ndp"
	"golang.org/x/sys/unix"
)

// Announcement is an address for which this node answers ARP or NDP on one
// interface.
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
	return errors.Join(retain(&g.d.Maps.announced, entries), putAll(&g.d.Maps.announced, entries), g.updateUsedFlag())
}

// WithdrawAnnouncements ends all announcements of a datapath that has no agent.
func WithdrawAnnouncements(pinDir string) error {
	m, err := ebpf.LoadPinnedMap(filepath.Join(pinDir, bpfMapGatewayAnnounced), nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer m.Close()
	return retain(&table[bpfAnnouncedKey, bpfAnnounced]{m: m}, map[bpfAnnouncedKey]bpfAnnounced{})
}

// Advertise sends a gratuitous ARP request or an unsolicited neighbor
// advertisement for each address, so that neighbors update their caches. It acts
// on the calling thread's network namespace.
func (g *Gateway) Advertise(all []Announcement) error { return send(all, Announcement.advertisement) }

// Probe sends a duplicate address probe for each address that this node has given
// up. The new announcer's kernel responds to all neighbors, even if that node has
// not noticed that there were two.
func (g *Gateway) Probe(all []Announcement) error { return send(all, Announcement.probe) }

func send(all []Announcement, build func(Announcement) (ethernet.Frame, error)) error {
	if len(all) == 0 {
		return nil
	}

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("opening a packet socket, which requires CAP_NET_RAW: %w", err)
	}
	// Closing a packet socket waits for an RCU grace period.
	defer func() { go unix.Close(fd) }()
	var errs []error
	for _, a := range all {
		var data []byte
		frame, err := build(a)
		if err == nil {
			data, err = frame.MarshalBinary()
		}
		if err == nil {
			err = unix.Sendto(fd, data, 0, &unix.SockaddrLinklayer{
				Ifindex: a.Link, Protocol: toBE16(uint16(frame.EtherType)),
			})
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("sending ARP or NDP for %s on interface %d: %w",
				a.Address, a.Link, err))
		}
	}
	return errors.Join(errs...)
}

// advertisement follows RFC 5227, 2.3 and RFC 4861, 7.2.6.
func (a Announcement) advertisement() (ethernet.Frame, error) {
	if a.Address.Is4() {
		return a.arpFrom(a.Address)
	}
	return a.ndpFrame(a.Address, netip.IPv6LinkLocalAllNodes(), &ndp.NeighborAdvertisement{
		Override: true, TargetAddress: a.Address,
		Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: a.MAC[:]}},
	})
}

// probe follows RFC 5227, 2.1.1 and RFC 4862, 5.4.2.
func (a Announcement) probe() (ethernet.Frame, error) {
	if a.Address.Is4() {
		return a.arpFrom(netip.IPv4Unspecified())
	}
	group, err := ndp.SolicitedNodeMulticast(a.Address)
	if err != nil {
		return ethernet.Frame{}, err
	}
	return a.ndpFrame(netip.IPv6Unspecified(), group, &ndp.NeighborSolicitation{TargetAddress: a.Address})
}

func (a Announcement) arpFrom(sender netip.Addr) (ethernet.Frame, error) {
	frame := ethernet.Frame{
		Source: a.MAC[:], Destination: ethernet.Broadcast, EtherType: ethernet.EtherTypeARP,
	}
	packet, err := arp.NewPacket(arp.OperationRequest, a.MAC[:], sender, make([]byte, len(a.MAC)), a.Address)
	if err == nil {
		frame.Payload, err = packet.MarshalBinary()
	}
	return frame, err
}

func (a Announcement) ndpFrame(from, group netip.Addr, m ndp.Message) (ethernet.Frame, error) {
	const version, hopLimit = 6 << 4, 255
	message, err := ndp.MarshalMessageChecksum(m, from, group)
	header := []byte{version, 0, 0, 0, 0, byte(len(message)), unix.IPPROTO_ICMPV6, hopLimit}
	return ethernet.Frame{
		Source:      a.MAC[:],
		Destination: append(net.HardwareAddr{0x33, 0x33}, group.AsSlice()[12:]...),
		EtherType:   ethernet.EtherTypeIPv6,
		Payload:     slices.Concat(header, from.AsSlice(), group.AsSlice(), message),
	}, err
}
