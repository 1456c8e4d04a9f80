package datapath

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// withoutBackends points a restricted frontend at a port that has no targets. The
// programs then have nothing to fall back to,
// whether or not an agent runs. The proxy gets the real targets from the agent.
func withoutBackends(f lb.Frontend) lb.Frontend {
	f.ServicePort.Port += "/restricted" // No port has such a name.
	f.Routed = f.L7
	f.Split = nil
	f.Maglev = false
	f.Delegates = false
	f.PolicyOnly = false
	return f
}

// ResetUnproxied is [Datapath.ResetActive] for a port that has become restricted. It
// also ends UDP flows, and returns how many TCP connections it has reset.
func (d *Datapath) ResetUnproxied(ctx context.Context, selects Selector) (int, error) {
	sockets, packets, err := d.ResetActive(ctx, selects)
	return sockets + packets, errors.Join(err, natTable{&d.nat}.forget(selects))
}

// forget deletes the entries of the selected connections, including UDP flows and
// those that were left to kube-proxy or Cilium.
func (n natTable) forget(selects Selector) (err error) {
	var doomed []bpfNatTuple
	for key, entry := range n.t.scan(&err) {
		outside := key.Cluster == uint8(bpfNatSpaceNAT_EXTERNAL)
		if (!outside && key.Cluster != uint8(bpfNatSpaceNAT_POD_REQUESTS)) || entry.has(bpfNatStateNAT_OWN) {
			continue
		}
		frontend := lb.FrontendKey{
			Address: key.Dst.addr(), Port: toBE16(key.Dport), Protocol: l4.TCP,
			Outside: outside,
		}
		if key.Protocol == unix.IPPROTO_UDP {
			frontend.Protocol = l4.UDP
		}
		if !selects(frontend, entry.To.destination()) {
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
