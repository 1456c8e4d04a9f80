package agent

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/native"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// checkRouting rejects the settings with which no packet could be routed natively.
func checkRouting(mode api.RoutingMode, chained bool, encryption identity.Encryption) error {
	switch {
	case mode != api.RoutingHybrid:
		return mode.Check()
	case chained:
		return errors.New("hybrid has no effect in chained mode, where the primary CNI plugin routes within the cluster; remove it")
	case encryption.Covers(true):
		return errors.New("hybrid sends pod traffic unencrypted within the cluster, but encryption.mode is all; " +
			"set it to inter-cluster, or remove routing")
	}
	return nil
}

// nativeInUseTime is how long after its last packet a node is probed in every round.
const nativeInUseTime = 30 * time.Second

// nativePart routes pod traffic natively to the nodes that allow it.
type nativePart struct {
	cfg    Config
	log    *slog.Logger
	tables *table.Tables
	bpf    *datapath.Datapath
	node   identity.Node

	// These are nil unless native routing is in effect.
	socket *datapath.NativeSocket
	router *native.Router
}

func (p *nativePart) Start(_ context.Context, r *runner) (err error) {
	kernel := p.bpf.Native()
	if kernel == nil {
		if p.cfg.Routing == api.RoutingHybrid {
			r.problems.Register(func() problem.List {
				return problem.List{problem.New(problem.Datapath,
					"routing is hybrid, but all traffic is tunneled because the interface with the node IP is "+
						"not Ethernet").
					Fix("set routing to tunnel, or use another node IP")}
			})
		}
		return nil
	}
	if p.socket, err = datapath.OpenNativeSocket(p.bpf); err != nil {
		return err
	}
	p.router = native.New(&p.node, struct {
		*datapath.Native
		*datapath.NativeSocket
	}{kernel, p.socket}, time.Now())

	r.api.AddToStatus(func(s *api.Status) { s.Routing, _ = p.router.Status() })
	r.api.AddToNodes(p.addRouting)
	r.problems.Register(p.router.Problems)
	r.Go(infallible(p.run), func(ctx context.Context) error { return p.socket.Receive(ctx, p.router.Handle) })
	return nil
}

func (p *nativePart) Close() error {
	if p.socket != nil {
		p.socket.Close()
	}
	return nil
}

// addRouting sets the paths to this cluster's nodes.
func (p *nativePart) addRouting(nodes []api.Node) <-chan struct{} {
	routing, changed := p.router.Status()
	for i := range nodes {
		if n := &nodes[i]; n.Cluster == p.cfg.Cluster.Name {
			n.Routing = routing.To(n.Name)
		}
	}
	return changed
}

func (p *nativePart) run(ctx context.Context) {
	defer p.router.Stop()
	usage := nodeUsage{reader: p.bpf.Activity()}
	var revisions [2]statedb.Revision
	// Unlike a ticker, this leaves a late round its time to get responses.
	for now := time.Now(); ctx.Err() == nil; now = time.Now() {
		read := p.tables.DB.ReadTxn()
		if current := [2]statedb.Revision{p.tables.Nodes.Revision(read), p.tables.Tunnels.Revision(read)}; current != revisions {
			revisions = current
			p.router.SetNodes(p.nodes(read), now)
		}
		usage.update(now)
		before, _ := p.router.Status()
		p.router.Round(p.pods(read), func(n netip.Addr) bool { return now.Sub(usage.nodes[n].at) < nativeInUseTime }, now)
		p.logChanges(before)
		wait.Sleep(ctx, max(native.Interval-time.Since(now), native.Interval/2))
	}
}

func (p *nativePart) nodes(read statedb.ReadTxn) (nodes []native.Node) {
	t := p.tables
	for row := range t.Nodes.Prefix(read, t.Nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		if to, _, ok := t.Tunnels.Get(read, t.Tunnels.ByKey(row.Object.NodeName().String())); ok && !to.Object.Self {
			nodes = append(nodes, native.Describe(&p.node, &row.Object, &to.Object))
		}
	}
	return nodes
}

func (p *nativePart) pods(read statedb.ReadTxn) native.Pods {
	pods := native.Pods{}
	for row := range p.tables.Endpoints.All(read) {
		for _, ip := range row.Object.Addresses() {
			pods[ip] = row.Object.Identity
		}
	}
	return pods
}

func (p *nativePart) logChanges(before *api.Routing) {
	after, _ := p.router.Status()
	for _, n := range after.Nodes {
		if old := before.To(n.Name); old.IPv4 != n.IPv4 || old.IPv6 != n.IPv6 {
			p.log.Info("native routing changed", "to", n.Name, "ipv4", n.IPv4, "ipv6", n.IPv6, "reason", n.Reason)
		}
	}
}

// nodeUsage tracks when there was last traffic with each node.
type nodeUsage struct {
	reader *datapath.ActivityReader
	nodes  map[netip.Addr]lastActivity
}

type lastActivity struct {
	activity datapath.NodeActivity
	at       time.Time
}

func (u *nodeUsage) update(now time.Time) {
	old := u.nodes
	u.nodes = make(map[netip.Addr]lastActivity, len(old))
	_ = u.reader.Read(func(node netip.Addr, a datapath.NodeActivity) { // After an error, nodes count as idle.
		u.nodes[node] = old[node]
		if old[node].activity != a {
			u.nodes[node] = lastActivity{a, now}
		}
	})
}
