package datapath

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"causeway/lb"
)

// withoutBackends points a restricted frontend at a port that has no targets. The
// programs then have nothing to fall back to,
// whether or not an agent runs. The proxy gets the real targets from the agent.
func withoutBackends(f lb.Frontend) lb.Frontend {
	f.ServicePort.Port += "/restricted" // No port has such a name.
	f.Routed = f.L7
	f.Split, f.Maglev, f.Delegates, f.PolicyOnly = nil, false, false, false
	return f
}

// Unproxied reports whether a connection to a frontend must not go to a backend.
type Unproxied = func(frontend lb.FrontendKey, backend netip.AddrPort) bool

// ResetUnproxied ends the connections that were balanced at L4 and that selects
// returns true for, and returns how many TCP connections it has reset. It lists
// every socket of the node and may take a second. It acts on the calling thread's
// network namespace.
func (d *Datapath) ResetUnproxied(ctx context.Context, selects Unproxied) (int, error) {
	future := time.Now().Add(time.Hour) // No connection has received anything since.
	rule := func(frontend lb.FrontendKey, backend netip.AddrPort) (time.Time, bool) {
		return future, selects(frontend, backend)
	}
	sockets, socketErr := (&socketReset{d: d, rule: rule, destroy: tcpSocket.destroy, active: true}).run()
	packets, packetErr := d.ResetExternal(ctx, rule)
	// A client may ignore the RST.
	return len(sockets) + len(packets), errors.Join(socketErr, packetErr, natTable{&d.nat}.forget(selects))
}

// forget deletes the entries of the selected connections, including UDP flows and
// those that were left to kube-proxy or Cilium.
func (n natTable) forget(selects Unproxied) (err error) {
	var doomed []bpfNatTuple
	for key, entry := range n.t.scan(&err) {
		outside := key.Cluster == uint8(bpfNatSpaceNAT_EXTERNAL)
		if (!outside && key.Cluster != uint8(bpfNatSpaceNAT_POD_REQUESTS)) || entry.has(bpfNatStateNAT_OWN) {
			continue
		}
		frontend := lb.FrontendKey{Address: key.Dst.addr(), Port: toBE16(key.Dport), Protocol: lb.TCP, Outside: outside}
		if key.Protocol == unix.IPPROTO_UDP {
			frontend.Protocol = lb.UDP
		}
		if !selects(frontend, netip.AddrPortFrom(entry.To.Dst.addr(), toBE16(entry.To.Dport))) {
			continue
		}
		doomed = append(doomed, key)
		if reverse, ok, _ := n.t.get(entry.To.reversed()); ok && reverse.To == key.reversed() {
			doomed = append(doomed, entry.To.reversed())
		}
	}
	for _, key := range doomed {
		err = errors.Join(err, n.t.del(key))
	}
	return err
}
