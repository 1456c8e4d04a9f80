package datapath

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/policy"
)

// RecentFlows returns unordered flow records of recent connections to local pods,
// and from them to destinations other than the cluster's pods.
//
// The BPF programs record a TCP connection only when it opens, which may be
// weeks ago for a database. Open connections are therefore reported as just
// seen.
func (m *Maps) RecentFlows(pods []identity.Endpoint) ([]policy.Seen, error) {
	all, err := listFlows(&m.sightings)
	open := map[policy.Flow]uint64{}
	for _, pod := range pods {
		err = errors.Join(err, countOpen(pod, open))
	}

	now := time.Now()
	noted := map[policy.Flow]bool{}
	for i, seen := range all {
		noted[seen.Flow] = true
		// Only the programs know the identity behind a proxied connection.
		seen.PeerIdentity = 0
		if open[seen.Flow] > 0 {
			all[i].Last = now
		}
	}

	for s, count := range open {
		var failed error
		s.PeerIdentity, failed = m.identityAt(s.Peer)
		err = errors.Join(err, failed)
		notedByPeer := s.Direction == policy.Egress && s.PeerIdentity.Cluster() == s.PodIdentity.Cluster()
		if !noted[s] && !notedByPeer && s.PeerIdentity != identity.Unknown {
			all = append(all, policy.Seen{Flow: s, Count: count, Last: now})
		}
	}
	return all, err
}

// identityAt returns the identity of an address, as identity_at in
// bpf/lib/policy_conntrack.h does.
func (m *Maps) identityAt(a netip.Addr) (identity.Number, error) {
	if _, own, err := m.ownAddresses.get(bpfOwnAddress{Address: toIP(a)}); own || err != nil {
		return identity.Host, err
	}
	address, inMesh, err := m.addresses.get(hostPrefixKey(a))
	if !inMesh {
		return identity.World, err
	}
	return identity.Number(address.Identity), nil
}

// firstEphemeralPort is Linux's default, as in bpf/lib/policy_conntrack.h.
const firstEphemeralPort = 32768

// countOpen adds a pod's TCP connections to open, without peer identities.
func countOpen(pod identity.Endpoint, open map[policy.Flow]uint64) error {
	if pod.Forwarder != 0 {
		return countForwarded(pod, open)
	}

	sockets, err := tcpSockets(pod.NetNS)
	if err != nil {
		return fmt.Errorf("listing the connections of pod %s: %w", pod.ID(), err)
	}

	listens := map[uint16]bool{}
	for _, s := range sockets {
		listens[s.ID.SourcePort] = listens[s.ID.SourcePort] || s.State == netlink.TCP_LISTEN
	}

	for _, s := range sockets {
		own, _ := netip.AddrFromSlice(s.ID.Source)
		peer, _ := netip.AddrFromSlice(s.ID.Destination)
		own, peer = own.Unmap(), peer.Unmap()
		if s.State != netlink.TCP_ESTABLISHED || own == peer ||
			(own != pod.Address && own != pod.Address6) {
			continue
		}
		c := policy.Flow{
			Direction: policy.Egress, Pod: own, Peer: peer, PodIdentity: pod.Identity,
			Protocol: policy.TCP,
			Port:     s.ID.DestinationPort,
		}
		if port := s.ID.SourcePort; listens[port] || (port < firstEphemeralPort && port <= c.Port) {
			c.Direction = policy.Ingress
			c.Port = port
		}
		open[c]++
	}
	return nil
}

// countForwarded is countOpen for a forwarder, whose connections have no sockets.
func countForwarded(pod identity.Endpoint, open map[policy.Flow]uint64) error {
	err := InPod(pod.NetNS, func() error {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
		for _, flow := range flows {
			own, _ := netip.AddrFromSlice(flow.Forward.DstIP)
			peer, _ := netip.AddrFromSlice(flow.Forward.SrcIP)
			tcp, ok := flow.ProtoInfo.(*netlink.ProtoInfoTCP)
			own = own.Unmap()
			if ok && tcp.State == nl.TCP_CONNTRACK_ESTABLISHED && (own == pod.Address || own == pod.Address6) {
				open[policy.Flow{
					Direction: policy.Ingress, Pod: own, Peer: peer.Unmap(),
					PodIdentity: pod.Identity,
					Protocol:    policy.TCP, Port: flow.Forward.DstPort,
				}]++
			}
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("listing the connections of %s: %w", pod.ID(), err)
	}
	return nil
}

// tcpSockets lists the TCP sockets of a network namespace, or none if it is gone.
func tcpSockets(path string) (all []*netlink.Socket, err error) {
	ns, err := netns.GetFromPath(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer ns.Close()
	err = inNamespace(ns, func() error {
		for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
			sockets, err := netlink.SocketDiagTCP(family)
			if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
				return fmt.Errorf("the kernel needs CONFIG_INET_DIAG for that: %w", err)
			}
			all = append(all, sockets...)
		}
		return nil
	})
	if errors.Is(err, unix.EINVAL) {
		return nil, nil // The runtime has unmounted the namespace and is about to remove its file.
	}
	return all, err
}
