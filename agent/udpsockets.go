package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
)

const (
	// udpScanInterval is the minimum interval between scans of the UDP sockets
	// connected to services, so that one scan covers many backend changes.
	udpScanInterval = 100 * time.Millisecond
	// udpRecheckInterval is the interval for rechecking sockets whose backend is
	// about to be removed.
	udpRecheckInterval = time.Second
)

// udpSocketsPart moves connected UDP sockets to another backend when theirs is
// removed.
type udpSocketsPart struct {
	noClose
	log    *slog.Logger
	tables *table.Tables
	bpf    *datapath.Datapath
}

func (p *udpSocketsPart) Start(_ context.Context, r *runner) error {
	r.Go(p.run)
	return nil
}

// run scans the sockets after each change. Changes made while no agent was
// running are handled by the first scan, and by those triggered when the tables
// are written to the kernel.
func (p *udpSocketsPart) run(ctx context.Context) error {
	sockets := p.bpf.UDPSockets()
	for {
		lost, err := sockets.Lost()
		if err != nil {
			p.log.Error("connected UDP sockets may keep using removed backends", "error", err)
		}
		var again <-chan time.Time
		left := slices.DeleteFunc(slices.Clone(lost), p.stillServed)
		if err != nil || len(left) < len(lost) {
			again = time.After(udpRecheckInterval)
		}
		if len(left) > 0 {
			if err := sockets.Reconnect(left); err != nil {
				p.log.Warn("failed to move UDP sockets off removed backends; applications may have to reconnect",
					"sockets", len(left), "error", err)
			} else {
				p.log.Info("moved connected UDP sockets to another backend",
					"sockets", len(left), "service", left[0].Service, "before", left[0].Backend)
			}
		}
		select {
		case <-time.After(udpScanInterval):
		case <-ctx.Done():
			return nil
		}
		select {
		case <-sockets.Changed():
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

// stillServed reports whether a socket's backend still responds, although it
// gets no new connections: it is terminating on a live node, or its topology
// hints now assign it to other nodes. Clients stay with such a backend until it
// is gone, as TCP clients do.
func (p *udpSocketsPart) stillServed(l datapath.LostSocket) bool {
	if l.Displaced {
		return false
	}
	t := p.tables
	txn := p.tables.DB.ReadTxn()
	frontend, _, ok := t.Frontends.Get(txn, t.Frontends.ByKey(table.FrontendKey(lb.Frontend{
		Address: l.Service.Addr(), Port: l.Service.Port(), Protocol: l4.UDP,
	})))
	if !ok {
		return l.Quarantined || l.NoneInBoundary // not known yet, as after a restart
	}
	if l.NoneInBoundary { // It may wait for a new backend, unless its own is outside.
		return !p.outside(&frontend.Object, l.Backend.Addr())
	}
	port := frontend.Object.ServicePort
	if !l.Quarantined && port.Near == lb.Anywhere {
		return false
	}
	port.Near = lb.Anywhere
	target, _, ok := t.Targets.Get(txn, t.Targets.ByKey(table.TargetKey(lb.Target{
		Port: port, Address: l.Backend.Addr(), Number: l.Backend.Port(),
	})))
	if !ok {
		return l.Quarantined
	}
	return (!l.Quarantined && services.IsReady(target.Object)) || (target.Object.Terminating &&
		!t.Quarantined(txn, identity.NodeName{Cluster: target.Object.Cluster, Node: target.Object.Node}))
}

// outside reports whether a backend is in a cluster that a frontend excludes.
func (p *udpSocketsPart) outside(f *lb.Frontend, backend netip.Addr) bool {
	read := p.tables.DB.ReadTxn()
	for _, s := range p.tables.ServicesNamed(read, f.ServicePort.Service) {
		if !f.Excluded.Has(s.ClusterID) {
			continue
		}
		for b := range p.tables.EachBackendFrom(read, s.Cluster, s.Name) {
			if b.Address == backend {
				return true
			}
		}
	}
	return false
}
