package datapath

import (
	"context"
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// natRevoked is NAT_REVOKED of bpf/lib/nat.h.
const natRevoked = bpfNatStateNAT_BACKEND_CLOSED

// Selector reports whether a connection through a frontend must end. backend is the
// zero value if kube-proxy or Cilium has chosen it, among this cluster's backends.
type Selector = func(frontend lb.FrontendKey, backend netip.AddrPort) bool

// ResetActive resets the selected TCP connections that were balanced at L4, even if
// their backends respond. It returns the numbers of local sockets, and of connections
// that are translated in packets. It lists every socket of the node and may take a
// second. It acts on the calling thread's network namespace.
func (d *Datapath) ResetActive(
	ctx context.Context, selects Selector,
) (sockets, packets int, err error) {
	aborted, socketErr := d.resetSockets(func(s *clientSocket) bool {
		return s.service.Address.IsValid() && selects(s.service, s.backend)
	}, tcpSocket.destroy)

	nat := natTable{&d.nat}
	found, scanErr := nat.revokeSelected(selects)
	promptErr := promptClients(found.delegated)
	resetErr := nat.resetClients(ctx, found.open)
	return len(aborted), found.count, errors.Join(socketErr, scanErr, promptErr, resetErr)
}

// revocations holds the revoked connections whose clients may not know it yet.
type revocations struct {
	open []natConnection
	// delegated has the keys of those that were left to kube-proxy or Cilium.
	delegated []bpfNatTuple
	// count omits those that were revoked before, or had not opened.
	count int
}

// revokeSelected makes the programs answer the selected clients' packets with RSTs. The
// agent's own RST would not do: on a busy connection, its sequence number is out of
// date when it arrives.
func (n natTable) revokeSelected(selects Selector) (found revocations, err error) {
	var errs []error
	revoke := func(client bpfNatTuple, opened bool) {
		changed, failed := n.revoke(client)
		errs = append(errs, failed)
		if changed && opened {
			found.count++
		}
	}

	for key, entry := range n.t.scan(&err) {
		if entry.has(bpfNatStateNAT_RESET) {
			continue
		}

		if frontend, ok := frontendOfDelegated(key, entry); ok && selects(frontend, netip.AddrPort{}) {
			revoke(key, !entry.has(bpfNatStateNAT_OPENING))
			found.delegated = append(found.delegated, key)
			continue
		}

		frontend, ok := frontendOfReplies(key, entry)
		closed := entry.has(bpfNatStateNAT_CLIENT_CLOSED) && entry.has(bpfNatStateNAT_BACKEND_CLOSED)
		if !ok || closed || !selects(frontend, key.source()) {
			continue
		}
		c := natConnection{client: entry.To.reversed(), reply: key}
		if _, _, current := n.lookup(c); !current {
			continue // The client's SYN has moved on to another backend.
		}
		answered := entry.has(bpfNatStateNAT_ANSWERED)
		revoke(c.client, answered)
		if answered {
			found.open = append(found.open, c)
		}
	}
	return found, errors.Join(append(errs, err)...)
}

// frontendOfDelegated returns the frontend of a TCP connection that was left to
// kube-proxy or Cilium, unless its client has sent everything.
func frontendOfDelegated(key bpfNatTuple, entry bpfNat) (_ lb.FrontendKey, ok bool) {
	if key.Protocol != unix.IPPROTO_TCP || !entry.has(bpfNatStateNAT_DELEGATED) || entry.has(bpfNatStateNAT_CLIENT_CLOSED) {
		return lb.FrontendKey{}, false
	}
	outside := key.Cluster == uint8(bpfNatSpaceNAT_EXTERNAL)
	return lb.FrontendKey{Address: key.Dst.addr(), Port: toBE16(key.Dport), Protocol: l4.TCP, Outside: outside}, true
}

// revoke marks a forward entry, and reports whether that was a change.
func (n natTable) revoke(client bpfNatTuple) (changed bool, err error) {
	entry, ok, err := n.t.get(client)
	if !ok || entry.has(natRevoked) {
		return false, err
	}

	entry.State |= uint32(natRevoked)
	entry.State &^= uint32(bpfNatStateNAT_OPENING) // A repeated SYN then chooses again.
	return true, n.t.replace(client, entry)
}

// promptClients makes idle clients send a packet, for which they get an RST. Their
// sequence numbers are unknown, but any SYN-ACK is answered with an ACK (RFC 5961,
// section 4.2). Conntrack ignores it, and would change the port of a plain ACK.
func promptClients(clients []bpfNatTuple) error {
	var sender segmentSender
	defer sender.close()

	for _, c := range clients {
		prompt := tcpSegment{from: c.destination(), to: c.source(), flags: tcpSYN | tcpACK}
		if err := sender.send(prompt, 0); err != nil {
			return err
		}
	}
	return nil
}
