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

	"causeway/identity"
)

// Attachment describes how the node is attached to external networks.
type Attachment struct {
	// Addresses are the node's own IPs.
	Addresses []netip.Addr
	// Links are the Ethernet interfaces that serve external clients.
	Links []Link
}

// Link is an interface on which addresses can be announced.
type Link struct {
	Index   int
	MAC     [6]byte
	Running bool // it is up and has a carrier
	Subnets []netip.Prefix
}

// Attachment returns the result of the last [Datapath.ServeLinks]. It is immutable.
func (g *Gateway) Attachment() *Attachment { return g.d.attachment.Load() }

// Subnets returns the links' networks as identity.Node publishes them.
func (a *Attachment) Subnets() (all []netip.Prefix) {
	for _, l := range a.Links {
		all = append(all, l.Subnets...)
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	all = slices.Compact(all)
	return all[:min(len(all), identity.MaxSubnets)]
}

func attachmentOf(links []nodeLink, served []int, addresses []netip.Addr) *Attachment {
	a := &Attachment{Addresses: slices.Clone(addresses)}
	overlays := foreignOverlays(links)
	for _, l := range links {
		attrs := l.Attrs()
		overlay := attrs.Index != served[0] && slices.Contains(overlays, attrs.Index)
		if !slices.Contains(served, attrs.Index) || overlay || len(attrs.HardwareAddr) != len(Link{}.MAC) {
			continue
		}
		link := Link{
			Index: attrs.Index, MAC: [6]byte(attrs.HardwareAddr),
			Running: attrs.RawFlags&unix.IFF_LOWER_UP != 0,
		}
		for _, p := range l.addresses {
			if p.Addr().IsGlobalUnicast() && !p.IsSingleIP() {
				link.Subnets = append(link.Subnets, p.Masked())
			}
		}
		a.Links = append(a.Links, link)
	}
	return a
}

// Layout of struct inet_diag_req_v2 and inet_diag_msg; see sock_diag(7).
const (
	diagRequestLen = 56
	diagStates     = 4
	diagPort       = 4
	diagAddress    = 8
)

// ListeningPorts returns the TCP ports on which a process in the calling
// thread's network namespace listens, other than on a loopback address.
func ListeningPorts() (map[uint16]bool, error) {
	ports := map[uint16]bool{}
	for family, size := range map[byte]int{unix.AF_INET: 4, unix.AF_INET6: 16} {
		// The netlink library cannot filter by state, and would dump every
		// connection.
		query := make([]byte, diagRequestLen)
		query[0], query[1] = family, unix.IPPROTO_TCP
		binary.NativeEndian.PutUint32(query[diagStates:], 1<<netlink.TCP_LISTEN)
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
		req.AddRawData(query)
		sockets, err := req.Execute(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return nil, fmt.Errorf("listing TCP listeners, which requires CONFIG_INET_TCP_DIAG: %w",
				err)
		}

		for _, s := range sockets {
			if len(s) < diagAddress+size {
				continue
			}
			if a, _ := netip.AddrFromSlice(s[diagAddress:][:size]); !a.IsLoopback() {
				ports[binary.BigEndian.Uint16(s[diagPort:])] = true
			}
		}
	}
	return ports, nil
}
