package agent

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"

	"causeway/agent/internal/links"
	"causeway/agent/internal/liveness"
	"causeway/agent/internal/pathcheck"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/api"
)

// pathCheckPart probes the nodes that this node uses, and lets the results
// override gossip in the liveness table.
type pathCheckPart struct {
	noClose
	cfg      Config
	log      *slog.Logger
	tables   *table.Tables
	bpf      *datapath.Datapath
	node     identity.Node
	echo     *datapath.Echo
	links    *links.Links
	doubt    *callback[func(identity.NodeName)]
	liveness *liveness.Writer

	checker *pathcheck.Checker
}

func (p *pathCheckPart) Start(_ context.Context, r *runner) error {
	self := p.node
	activity := p.bpf.Activity()
	viaPods := func(n *identity.Node) bool { return probedViaPods(&self, n) }
	p.checker = pathcheck.New(pathcheck.Config{
		Tables: pathcheck.Tables{
			DB: p.tables.DB, Nodes: p.tables.Nodes, Targets: p.tables.Targets, HasTargetsAt: p.tables.HasTargetsAt,
		},
		Self: self.NodeName(), Chained: self.Chained && !self.EncryptsPods, Log: p.log,
		File:     filepath.Join(p.cfg.StateDir, "unreachable.json"),
		CanProbe: func(n *identity.Node) bool { return viaPods(n) || sameFamily(self.Address, n.Address) },
		Probe: func(n *identity.Node, nonce uint64) error {
			if viaPods(n) {
				return p.echo.SendPods(n.PodSide(), nonce, 0)
			}
			return p.echo.Send(n.Address, nonce)
		},
		Activity: func(f func(netip.Addr, pathcheck.Activity)) error {
			return activity.Read(func(node netip.Addr, a datapath.NodeActivity) { f(node, pathcheck.Activity(a)) })
		},
		Used: p.links.Used, Changed: p.liveness.SetVerdicts,
	})
	p.doubt.set(p.checker.Doubt)
	p.liveness.Notify(p.checker.Accuse)
	r.api.AddToStatus(func(s *api.Status) { s.PathCheck = api.PathCheck(p.checker.Stats()) })
	r.problems.Register(p.checker.Problems)
	r.Go(p.checker.Run)
	return nil
}

// probedViaPods reports whether probes can take the pods' path, which is preferred
// because it also depends on the address map.
func probedViaPods(self, n *identity.Node) bool {
	return sameFamily(self.PodSide(), n.PodSide()) && !(self.Chained && n.Cluster == self.Cluster)
}

func sameFamily(a, b netip.Addr) bool { return a.IsValid() && b.IsValid() && a.Is4() == b.Is4() }
